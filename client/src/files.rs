//! The files of a volume, with an interface like that of [`std::fs`].

mod directories;
mod file;
mod locks;
mod metadata;
mod open_file;
mod open_options;
mod options;
mod pending;
mod resolve;
mod session;
mod streams;
mod xattrs;

use std::{io, path::Path};

pub use self::{
    file::File,
    metadata::{DirEntry, Metadata},
    open_options::OpenOptions,
    options::ClientOptions,
    session::Client,
};

impl Client {
    /// Opens a file for reading, as [`std::fs::File::open`].
    pub async fn open_file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        OpenOptions::new().read(true).open(self, path).await
    }

    /// Creates or truncates a file and opens it for writing, as [`std::fs::File::create`].
    pub async fn create(&self, path: impl AsRef<Path>) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(true).open(self, path).await
    }

    /// Reads a whole file.
    pub async fn read(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        let mut contents = Vec::new();
        self.open_file(path).await?.read_to_end(&mut contents).await?;
        Ok(contents)
    }

    /// Reads a whole file, which must be UTF-8.
    pub async fn read_to_string(&self, path: impl AsRef<Path>) -> io::Result<String> {
        let text = String::from_utf8(self.read(path).await?);
        text.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.utf8_error()))
    }

    /// Creates a file with `contents`, or replaces its contents. Does not make them durable.
    pub async fn write(
        &self,
        path: impl AsRef<Path>,
        contents: impl AsRef<[u8]>,
    ) -> io::Result<()> {
        self.create(path).await?.write_all(contents.as_ref()).await
    }
}
