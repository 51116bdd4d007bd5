//! Packs a local directory into a zip archive, the form in which a directory is shipped.

use std::{
    io::{self, Cursor, Write as _},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use bytes::Bytes;
use world::{Disk, FileKind};
use zip::{CompressionMethod, ZipWriter, write::SimpleFileOptions};

use crate::error::Error;

/// Packs the files below `dir`, for shipping as an archive. Symbolic links are followed, and all
/// files become executable, like single shipped files. Blocks.
///
/// # Errors
/// [`Error::Disk`] with the path that cannot be read.
pub fn pack_directory(disk: &dyn Disk, dir: &Path) -> Result<Bytes, Error> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    let failed = |path: &Path, error| Error::disk(format!("reading {}", path.display()), error);
    let mut pending = disk.list(dir).map_err(|error| failed(dir, error))?;
    // The kernel's limit on the links in one path ends a link loop with an error.
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(dir).unwrap_or(&path).as_os_str().as_bytes();
        let name = fs::path::escape(name);
        let options = SimpleFileOptions::default()
            .compression_method(CompressionMethod::Stored)
            .unix_permissions(0o755);
        let mut add = || -> io::Result<()> {
            match disk.stat(&path)?.what {
                FileKind::Directory => {
                    archive.add_directory(name.as_ref(), options)?;
                    pending.extend(disk.list(&path)?);
                }
                FileKind::File => {
                    let bytes = disk.read(&path)?;
                    let is_large = bytes.len() as u64 >= u64::from(u32::MAX);
                    archive.start_file(name.as_ref(), options.large_file(is_large))?;
                    archive.write_all(&bytes)?;
                }
                FileKind::Other => return Err(io::Error::other("not a file or directory")),
            }
            Ok(())
        };
        add().map_err(|error| failed(&path, error))?;
    }
    let archive = archive.finish().map_err(|error| failed(dir, error.into()))?;
    Ok(archive.into_inner().into())
}
