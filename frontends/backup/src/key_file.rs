//! Reads and creates the file that holds a repository's key.

use std::{
    io::{self, Read as _},
    os::unix::fs::FileTypeExt as _,
    path::Path,
};

use world::{OpenMode, World, hex};

use crate::{
    error::{Error, Result},
    format::{key::Key, names::random},
};

const MIN_BYTES: usize = 32;
/// Random bytes can begin or end with white space, which is no part of a key.
const MAX_TRIMMED_BYTES: usize = 4;
const MAX_BYTES: u64 = 4096;
/// Some editors put this at the start of a text in UTF-8, and others remove it.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// As [`read_key`]. The second key is the one that the file had if a byte order mark has been added or
/// removed since. Try it if a repository refuses the first.
///
/// # Errors
/// [`Error::Invalid`] if the file cannot be read.
pub fn read_key_candidates(world: &World, path: &Path) -> Result<[Key; 2]> {
    let contents = read(world, path)?;
    let earlier = match contents.strip_prefix(BYTE_ORDER_MARK) {
        Some(rest) => Key::new(rest),
        None => Key::new(&[BYTE_ORDER_MARK, &contents].concat()),
    };
    Ok([Key::new(&contents), earlier])
}

/// Reads the key in `path`, which may be a pipe.
///
/// # Errors
/// [`Error::Invalid`] if the file cannot be read.
pub fn read_key(world: &World, path: &Path) -> Result<Key> {
    Ok(Key::new(&read(world, path)?))
}

/// Reads the key for a new repository, or creates its file. Also returns whether it is new.
pub(crate) fn read_or_create(world: &World, path: &Path) -> Result<(Key, bool)> {
    let shown = path.display();
    if world.disk.exists(path) {
        let contents = read(world, path)?;
        let secret = contents.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&contents);
        if secret.trim_ascii().len() < MIN_BYTES - MAX_TRIMMED_BYTES {
            return Err(Error::Invalid(format!(
                "{shown} is too short for a key, which needs {MIN_BYTES} random bytes: name a file \
                 that does not exist, and it is created"
            )));
        }
        return Ok((Key::new(&contents), false));
    }
    let text = hex::encode(&random::<32>(world.rng())) + "\n";
    create(&world.with_private_files(), path, text.as_bytes())
        .map_err(|error| Error::Invalid(format!("cannot create the key file {shown}: {error}")))?;
    Ok((Key::new(text.as_bytes()), true))
}

fn read(world: &World, path: &Path) -> Result<Vec<u8>> {
    let is_pipe = path.metadata().is_ok_and(|found| found.file_type().is_fifo());
    let contents = if is_pipe { read_pipe(path) } else { read_file(world, path) };
    contents.map_err(|error| {
        Error::Invalid(format!("cannot read the key file {}: {error}", path.display()))
    })
}

fn read_file(world: &World, path: &Path) -> io::Result<Vec<u8>> {
    check_size(world.disk.open(path, OpenMode::Read)?.size()?)?;
    world.disk.read(path)
}

/// Waits for as long as the writer takes, which may be asking the user for a passphrase.
#[expect(clippy::disallowed_methods, reason = "`world` reads only at offsets, and a pipe has none")]
fn read_pipe(path: &Path) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    std::fs::File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut contents)?;
    check_size(contents.len() as u64).map(|()| contents)
}

fn check_size(bytes: u64) -> io::Result<()> {
    match bytes {
        0 => Err(io::Error::other("it is empty, or neither a regular file nor a pipe")),
        1..=MAX_BYTES => Ok(()),
        _ => Err(io::Error::other("it is too large for a key")),
    }
}

fn create(world: &World, path: &Path, contents: &[u8]) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let file = world.disk.open(&path, OpenMode::CreateNew)?;
    if let Err(error) = file.write_all_at(contents, 0).and_then(|()| file.sync()) {
        let _ = world.disk.remove(&path);
        return Err(error);
    }
    path.parent().map_or(Ok(()), |folder| world.disk.sync_dir(folder))
}
