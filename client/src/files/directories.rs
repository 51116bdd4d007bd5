//! Lists directories, and creates, renames and removes their entries.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use fs::{
    Kind, Node, RenameMode,
    permissions::{READ, SEARCH, WRITE},
};
use rustix::io::Errno;

use super::{
    metadata::DirEntry,
    resolve::{Handle, LastLink, OrIo as _, Place, has_trailing_slash},
    session::Client,
};

/// The entries in one request to the file system.
const LIST_BATCH: usize = 1024;

/// A directory that is being emptied.
struct Removal {
    directory: Handle,
    name: Bytes,
    left: Vec<fs::DirEntry>,
}

impl Client {
    /// The entries of a directory, without `.` and `..`, in no particular order.
    pub async fn read_dir(&self, path: impl AsRef<Path>) -> io::Result<Vec<DirEntry>> {
        let path = path.as_ref();
        let entries = self.list(&self.find(path, LastLink::Follow).await?).await?;
        let convert = |entry: &fs::DirEntry| DirEntry {
            path: path.join(OsStr::from_bytes(&entry.name)),
            kind: entry.kind,
        };
        Ok(entries.iter().map(convert).collect())
    }

    /// Creates a directory, with the mode 777 less the umask.
    pub async fn create_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.make(path.as_ref(), Node::directory(0o777)).await
    }

    /// Creates a directory and its missing ancestors. An existing directory is no error.
    pub async fn create_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut ancestor = PathBuf::new();
        for component in path.as_ref() {
            ancestor.push(component);
            match self.create_dir(&ancestor).await {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    if !self.metadata(&ancestor).await?.is_dir() {
                        return Err(error);
                    }
                }
                created => created?,
            }
        }
        Ok(())
    }

    /// Creates the symbolic link `link`. A client resolves an absolute `target` within the volume.
    pub async fn symlink(
        &self,
        target: impl AsRef<Path>,
        link: impl AsRef<Path>,
    ) -> io::Result<()> {
        let target = Bytes::copy_from_slice(target.as_ref().as_os_str().as_bytes());
        if target.is_empty() || target.contains(&0) {
            return Err(Errno::INVAL.into());
        }
        self.make(link.as_ref(), Node::symlink(target)).await
    }

    /// The target of a symbolic link.
    pub async fn read_link(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        let link = self.find(path.as_ref(), LastLink::Keep).await?;
        Ok(OsStr::from_bytes(&self.fs().readlink(link.ino).await.or_io()?).into())
    }

    /// Renames a file or a directory atomically, and replaces what `to` names.
    pub async fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        let from = self.place(from.as_ref(), Errno::BUSY).await?;
        let moved = from.found.ok_or(Errno::NOENT)?;
        if moved.kind != Kind::Directory && has_trailing_slash(to.as_ref()) {
            return Err(Errno::NOTDIR.into());
        }
        let Place { parent, name, mut found } = self.place(to.as_ref(), Errno::BUSY).await?;
        self.check_removal(&from.parent, &moved).await?;
        self.check(&parent, WRITE | SEARCH).await?;
        // The move rewrites the directory's `..` entry.
        if moved.kind == Kind::Directory && from.parent.ino != parent.ino {
            self.check(&moved, WRITE).await?;
        }
        loop {
            let mut mode = RenameMode::NoReplace;
            if let Some(replaced) = found {
                self.check_removal(&parent, &replaced).await?;
                mode = RenameMode::Replace;
            }
            match self.fs().rename(from.parent.ino, &from.name, parent.ino, &name, mode).await {
                // Another client has created the name, so its replacement needs a check.
                Err(fs::Error::Exists) if mode == RenameMode::NoReplace => {
                    found = self.open_child(&parent, &name).await?;
                }
                renamed => return renamed.or_io(),
            }
        }
    }

    /// Removes a name that is not a directory.
    pub async fn remove_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let Place { parent, name, found } = self.place(path.as_ref(), Errno::ISDIR).await?;
        let found = found.ok_or(Errno::NOENT)?;
        if found.kind == Kind::Directory {
            return Err(Errno::ISDIR.into());
        }
        self.remove(&parent, &name, found).await
    }

    /// Removes an empty directory.
    pub async fn remove_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let Place { parent, name, found } = self.place(path.as_ref(), Errno::INVAL).await?;
        let found = found.ok_or(Errno::NOENT)?;
        if found.kind != Kind::Directory {
            return Err(Errno::NOTDIR.into());
        }
        self.remove(&parent, &name, found).await
    }

    /// Removes a directory with all its contents. Removes symbolic links without following them.
    pub async fn remove_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let Place { parent, name, found } = self.place(path.as_ref(), Errno::INVAL).await?;
        let directory = found.ok_or(Errno::NOENT)?;
        if directory.kind == Kind::Symlink {
            return self.remove(&parent, &name, directory).await;
        }
        // The users decide the depth of the tree, so the traversal does not recurse.
        let mut stack = vec![Removal { left: self.list(&directory).await?, directory, name }];
        while let Some(mut current) = stack.pop() {
            let Some(fs::DirEntry { name, .. }) = current.left.pop() else {
                let above = stack.last().map_or(&parent, |above| &above.directory);
                self.remove(above, &current.name, current.directory).await?;
                continue;
            };
            let mut below = None;
            match self.open_child(&current.directory, &name).await? {
                Some(directory) if directory.kind == Kind::Directory => {
                    below = Some(Removal { left: self.list(&directory).await?, directory, name });
                }
                Some(file) => self.remove(&current.directory, &name, file).await?,
                None => {}
            }
            stack.push(current);
            stack.extend(below);
        }
        Ok(())
    }

    async fn list(&self, directory: &Handle) -> io::Result<Vec<fs::DirEntry>> {
        if directory.kind != Kind::Directory {
            return Err(Errno::NOTDIR.into());
        }
        self.check(directory, READ).await?;
        let mut entries = Vec::new();
        let mut cookie = 0;
        loop {
            let batch =
                self.fs().readdir(directory.ino, cookie, LIST_BATCH, false).await.or_io()?;
            let Some(last) = batch.last() else { return Ok(entries) };
            cookie = last.cookie;
            entries
                .extend(batch.into_iter().filter(|entry| entry.name != "." && entry.name != ".."));
        }
    }

    async fn make(&self, path: &Path, node: Node) -> io::Result<()> {
        let Place { parent, name, found } = self.place(path, Errno::EXIST).await?;
        if found.is_some() {
            return Err(Errno::EXIST.into());
        }
        self.check(&parent, WRITE | SEARCH).await?;
        let entry = self.fs().make(parent.ino, &name, node, self.caller()).await.or_io()?;
        self.fs().forget(entry.attributes.ino, 1);
        Ok(())
    }

    /// Fails unless the user may remove or replace the name of `inode` in `parent`.
    async fn check_removal(&self, parent: &Handle, inode: &Handle) -> io::Result<()> {
        self.check(parent, WRITE | SEARCH).await?;
        if !self.user.passes_sticky_bit(&parent.attributes().await?, &inode.attributes().await?) {
            return Err(Errno::PERM.into());
        }
        Ok(())
    }

    /// Removes `name`, which refers to `inode`.
    async fn remove(&self, parent: &Handle, name: &[u8], inode: Handle) -> io::Result<()> {
        self.check_removal(parent, &inode).await?;
        let kind = inode.kind;
        // A file that is not open can be freed at once.
        drop(inode);
        match kind {
            Kind::Directory => self.fs().rmdir(parent.ino, name).await.or_io(),
            _ => self.fs().unlink(parent.ino, name).await.or_io(),
        }
    }
}
