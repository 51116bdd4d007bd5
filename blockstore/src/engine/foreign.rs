//! Refuses to format a directory in which the server would overwrite somebody else's file.

use std::path::Path;

use world::{Disk, OpenMode};

use crate::{disk::PAGE, store::StoreError};

/// The files that a server overwrites, and how each begins if a server has left it. A server can
/// write them while its directory is being emptied, or before it has formatted the directory.
const OVERWRITTEN: [(&str, Option<&[u8]>); 7] = [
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
            return Err(StoreError::Unusable(format!(
                "{} has no format file, and a new block server would overwrite {}: use an empty \
                 directory",
                dir.display(),
                path.display()
            )));
        }
    }
    Ok(())
}
