//! Opens and creates files.

use std::{io, path::Path};

use fs::{
    Handle, Kind, Links, Place,
    permissions::{READ, WRITE},
};
use rustix::io::Errno;

use super::{
    file::File,
    open_file::OpenMode,
    resolve::{OrIo as _, parse},
    session::Client,
};

/// How a file is opened, as [`std::fs::OpenOptions`].
///
/// ```no_run
/// # async fn example(client: client::Client) -> std::io::Result<()> {
/// let mut log = client::OpenOptions::new().append(true).create(true).open(&client, "/log").await?;
/// log.write_all(b"started\n").await?;
/// log.sync_all().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct OpenOptions {
    read: bool,
    write: bool,
    append: bool,
    truncate: bool,
    create: bool,
    create_new: bool,
    mode: u32,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl OpenOptions {
    /// Options with every flag off.
    pub const fn new() -> Self {
        Self {
            read: false,
            write: false,
            append: false,
            truncate: false,
            create: false,
            create_new: false,
            mode: 0o666,
        }
    }

    /// Allows reading.
    pub const fn read(&mut self, read: bool) -> &mut Self {
        self.read = read;
        self
    }

    /// Allows writing.
    pub const fn write(&mut self, write: bool) -> &mut Self {
        self.write = write;
        self
    }

    /// Allows writing, and makes each write go to the end of the file, atomically across clients.
    pub const fn append(&mut self, append: bool) -> &mut Self {
        self.append = append;
        self
    }

    /// Empties an existing file.
    pub const fn truncate(&mut self, truncate: bool) -> &mut Self {
        self.truncate = truncate;
        self
    }

    /// Creates the file if it does not exist.
    pub const fn create(&mut self, create: bool) -> &mut Self {
        self.create = create;
        self
    }

    /// Creates the file, and fails if the name exists, even as a symbolic link.
    pub const fn create_new(&mut self, create_new: bool) -> &mut Self {
        self.create_new = create_new;
        self
    }

    /// The permission bits (777) of a new file, before the umask. Default: 666.
    pub const fn mode(&mut self, mode: u32) -> &mut Self {
        self.mode = mode & 0o777;
        self
    }

    /// Opens the regular file at `path`. Permissions are checked now, and not at each access.
    pub async fn open(&self, client: &Client, path: impl AsRef<Path>) -> io::Result<File> {
        let path = path.as_ref();
        let mode = self.open_mode()?;
        let links = if self.create_new { Links::ExceptLast } else { Links::Always };
        loop {
            let target = client.resolve(path, links).await?;
            let Place { parent, name, found } = target.into_place().ok_or(Errno::ISDIR)?;
            if let Some(inode) = found {
                return self.open_existing(client, inode, mode).await;
            }
            if !self.create && !self.create_new {
                return Err(Errno::NOENT.into());
            }
            if parse(path)?.names_directory {
                return Err(Errno::ISDIR.into());
            }
            match client.view().create(&parent, &name, self.mode).await {
                // Another client has created the file first.
                Err(fs::Error::Exists) if !self.create_new => {}
                created => return Ok(File::new(client, created.or_io()?, mode)),
            }
        }
    }

    fn open_mode(&self) -> io::Result<OpenMode> {
        let write = self.write || self.append;
        let changes = self.truncate || self.create || self.create_new;
        let is_valid = if write { !(self.append && self.truncate) } else { self.read && !changes };
        if !is_valid {
            return Err(Errno::INVAL.into());
        }
        Ok(OpenMode { read: self.read, write, append: self.append })
    }

    async fn open_existing(
        &self,
        client: &Client,
        inode: Handle,
        mode: OpenMode,
    ) -> io::Result<File> {
        match inode.attributes.kind {
            _ if self.create_new => return Err(Errno::EXIST.into()),
            Kind::File => {}
            Kind::Directory => return Err(Errno::ISDIR.into()),
            _ => return Err(Errno::OPNOTSUPP.into()),
        }
        let wanted = (u32::from(mode.read) * READ) | (u32::from(mode.write) * WRITE);
        inode.require(&client.user, wanted).await.or_io()?;
        if mode.write {
            client.fs().check_open_for_write(inode.ino(), mode.append).await.or_io()?;
        }
        let file = File::new(client, inode, mode);
        if self.truncate {
            file.set_len(0).await?;
        }
        Ok(file)
    }
}
