//! Builds a realistic source tree from the crates in the Cargo cache, taken in name order.
//!
//! Large crates and crates of large files are skipped, so that the tree has many small files.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail};

/// Larger crates are skipped, because they usually hold generated or binary data.
const MAX_CRATE_BYTES: u64 = 2_500_000;
/// Crates with a larger mean file size are skipped.
const MAX_MEAN_FILE_BYTES: u64 = 24_000;

/// The size of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct Tree {
    pub(crate) files: usize,
    pub(crate) bytes: u64,
}

/// Packs at least `files` files into the tar file `out`.
pub(crate) fn pack(out: &Path, files: usize) -> Result<Tree> {
    let source = source()?;
    let mut chosen = Vec::new();
    let mut total = Tree::default();
    for entry in sorted(&source)? {
        let size = measure(&entry)?;
        if size.files == 0
            || size.bytes > MAX_CRATE_BYTES
            || size.bytes / size.files as u64 > MAX_MEAN_FILE_BYTES
        {
            continue;
        }
        total.files += size.files;
        total.bytes += size.bytes;
        chosen.push(entry);
        if total.files >= files {
            break;
        }
    }
    if total.files < files {
        bail!("the Cargo cache has only {} suitable files: run `cargo fetch` first", total.files);
    }
    let names = chosen.iter().filter_map(|path| path.file_name());
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(&source).arg("--sort=name").arg("-cf").arg(out).args(names);
    let status = tar.status().context("start tar")?;
    if !status.success() {
        bail!("tar failed with {status}");
    }
    Ok(total)
}

/// The directory in which cargo keeps the sources of crates.
fn source() -> Result<PathBuf> {
    let home = match std::env::var_os("CARGO_HOME") {
        Some(home) => PathBuf::from(home),
        None => PathBuf::from(std::env::var_os("HOME").context("HOME is not set")?).join(".cargo"),
    };
    let registries = home.join("registry/src");
    let mut best = None;
    for registry in sorted(&registries)? {
        let count = sorted(&registry)?.len();
        if best.as_ref().is_none_or(|(max_count, _)| *max_count < count) {
            best = Some((count, registry));
        }
    }
    best.map(|(_, registry)| registry)
        .with_context(|| format!("{} is empty: build the project first", registries.display()))
}

fn sorted(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("read {}", dir.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

fn measure(path: &Path) -> Result<Tree> {
    let meta = fs::symlink_metadata(path)?;
    if !meta.is_dir() {
        return Ok(Tree { files: usize::from(meta.is_file()), bytes: meta.len() });
    }
    let mut total = Tree::default();
    for entry in sorted(path)? {
        let size = measure(&entry)?;
        total.files += size.files;
        total.bytes += size.bytes;
    }
    Ok(total)
}
