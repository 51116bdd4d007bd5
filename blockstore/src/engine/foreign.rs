//! Keeps a server from overwriting or deleting somebody else's files in a directory that an operator has
//! named.

use std::{io, path::Path};

use world::{Disk, OpenMode};

use crate::{disk::PAGE, store::StoreError};

/// The files that a server overwrites, and how each begins if a server has left it. A server can
/// write them while its directory is being emptied, or before it has formatted the directory.
const OVERWRITTEN: [(&str, Option<&[u8]>); 8] = [
    (super::ballast::NAME, Some(&[0; PAGE as usize])),
    ("clean", Some(b"stopped\n")),
    ("commits", Some(b"mark")),
    ("journal.0", None),
    ("journal.1", None),
    // The probe of the file system allocates one page in this file.
    ("lock", Some(&[0; PAGE as usize])),
    ("map", Some(b"map ")),
    ("scrub", Some(br#"{"passes":"#)),
];

/// Checks the directory `dir`, which has no format file.
pub(super) fn check(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    for (name, beginning) in OVERWRITTEN {
        let path = dir.join(name);
        let Ok(file) = disk.open(&path, OpenMode::Read) else { continue };
        let is_own = beginning.is_some_and(|beginning| {
            let mut head = vec![0; beginning.len()];
            file.read_exact_at(&mut head, 0).is_ok() && head == beginning
        });
        if !is_own && file.size().is_ok_and(|size| size > 0) {
            return Err(refusal(dir, &path));
        }
    }
    for name in ["extents", super::files::METADATA_DIR, "journals"] {
        if let Some(path) =
            disk.list(&dir.join(name)).iter().flatten().find(|it| !is_server_file(it))
        {
            return Err(refusal(dir, path));
        }
    }
    Ok(())
}

fn refusal(dir: &Path, path: &Path) -> StoreError {
    StoreError::Unusable(format!(
        "{} has no format file, and a new block server would overwrite {}: use an empty directory",
        dir.display(),
        path.display()
    ))
}

/// Whether a server makes such a file in one of its subdirectories. Extent files and the segments of
/// journals are numbered, and the other names are those of RocksDB.
pub(crate) fn is_server_file(path: &Path) -> bool {
    let name = path.file_name().and_then(|it| it.to_str()).unwrap_or_default();
    let name =
        [".log", ".sst", ".dbtmp"].iter().find_map(|it| name.strip_suffix(it)).unwrap_or(name);
    let prefixes = ["MANIFEST-", "OPTIONS-", "LOG.old."];
    let number = prefixes.iter().find_map(|it| name.strip_prefix(it)).unwrap_or(name);
    number.parse::<u64>().is_ok() || ["CURRENT", "IDENTITY", "LOCK", "LOG"].contains(&name)
}

/// Durably removes those of `names` that exist in `dir`. A subdirectory loses only the files of a server,
/// and stays if it has anything else.
pub(super) fn remove(disk: &dyn Disk, dir: &Path, names: &[&str]) -> io::Result<()> {
    let found: Vec<_> = names.iter().map(|it| dir.join(it)).filter(|it| disk.exists(it)).collect();
    for path in &found {
        let Err(error) = disk.remove(path) else { continue };
        for entry in disk.list(path).map_err(|_| error)?.iter().filter(|it| is_server_file(it)) {
            match disk.remove(entry) {
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => {}
                removed => removed?,
            }
        }
        disk.sync_dir(path)?;
        remove_if_empty(disk, path);
    }
    if found.is_empty() { Ok(()) } else { disk.sync_dir(dir) }
}

/// An empty directory that stays, such as a mount point, does no harm.
pub(super) fn remove_if_empty(disk: &dyn Disk, dir: &Path) {
    if disk.list(dir).is_ok_and(|entries| entries.is_empty()) {
        let _ = disk.remove_all(dir);
    }
}
