//! Reads and creates the file that holds a repository's key.

use std::{io, path::Path};

use world::{OpenMode, World};

use crate::{
    error::{Error, Result},
    format::{hex, key::Key, names::random},
};

const MIN_BYTES: usize = 32;
/// Random bytes can begin or end with white space, which is no part of a key.
const MAX_TRIMMED_BYTES: usize = 4;
const MAX_BYTES: u64 = 4096;

/// Reads the key in `path`.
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
        if contents.trim_ascii().len() < MIN_BYTES - MAX_TRIMMED_BYTES {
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
    let contents = world.disk.open(path, OpenMode::Read).and_then(|file| match file.size()? {
        0 => Err(io::Error::other("it is empty, or no regular file")),
        1..=MAX_BYTES => world.disk.read(path),
        _ => Err(io::Error::other("it is too large for a key")),
    });
    contents.map_err(|error| {
        Error::Invalid(format!("cannot read the key file {}: {error}", path.display()))
    })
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
