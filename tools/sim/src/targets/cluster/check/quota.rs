//! S2: when the cluster is quiet, the usage of a quota equals the files in its tree.

use fs::{Error, Fs, Lookup};

use crate::targets::cluster::tree::Tree;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "S2 quota usage is exact";

/// Compares the usage that `fs` reports with the files that it shows. Returns `None` if the tree has
/// no quota, and otherwise the violation, if there is one.
pub(in crate::targets::cluster) async fn check(
    fs: &Fs,
    tree: &Tree,
) -> Result<Option<Option<String>>, Error> {
    let (mut bytes, mut inodes) = (0, 1 + tree.dirs.len() as u64);
    for name in tree.file_names() {
        if let Lookup::Found(entry) = fs.lookup(name.dir, &name.name()).await? {
            bytes += entry.attributes.size;
            inodes += 1;
        }
    }
    let Some(mut quota) = fs.quota(tree.top).await? else { return Ok(None) };
    if !quota.is_complete {
        // Repeating the command finishes a scan that a crash has interrupted.
        fs.set_quota(tree.top, quota.limits, |_| {}).await?;
        quota = fs.quota(tree.top).await?.ok_or(Error::NotFound)?;
    }
    let is_exact = (quota.used_bytes, quota.used_inodes) == (bytes, inodes);
    let violation = || format!("the tree has {bytes} bytes and {inodes} inodes, but {quota:?}");
    Ok(Some((!is_exact).then(violation)))
}
