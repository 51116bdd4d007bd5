//! Creates, renames and removes the entries of directories.

use super::{FilePath, Handle, Place, View};
use crate::{
    Error, Node, RenameMode,
    permissions::{SEARCH, WRITE},
};

#[expect(clippy::missing_errors_doc, reason = "each method fails as the system call of its name")]
impl View<'_> {
    /// Creates `node` under a name that does not exist.
    #[world::compile_once]
    pub async fn make(&self, parent: &Handle, name: &[u8], node: Node) -> Result<(), Error> {
        parent.require(self.user, WRITE | SEARCH).await?;
        let entry = self.fs.make(parent.ino(), name, node, self.caller).await?;
        self.fs.forget(entry.attributes.ino, 1);
        Ok(())
    }

    /// Creates and opens a regular file under a name that does not exist.
    #[world::compile_once]
    pub async fn create(&self, parent: &Handle, name: &[u8], mode: u32) -> Result<Handle, Error> {
        parent.require(self.user, WRITE | SEARCH).await?;
        Ok(parent.adopt(self.fs.create(parent.ino(), name, mode, self.caller).await?.attributes))
    }

    /// Opens the directory `name`, and creates it first if it is missing.
    #[world::compile_once]
    pub async fn make_directory(
        &self,
        parent: &Handle,
        name: &[u8],
        mode: u32,
    ) -> Result<Handle, Error> {
        let mut found = self.child(parent, name).await?;
        if found.is_none() {
            match self.make(parent, name, Node::directory(mode)).await {
                // Another client may have created it first.
                Ok(()) | Err(Error::Exists) => found = parent.child(name).await?,
                Err(error) => return Err(error),
            }
        }
        let found = found.ok_or(Error::NotFound)?;
        if found.is_directory() { Ok(found) } else { Err(Error::NotDirectory) }
    }

    /// As [`Self::make_directory`], for each component of `path`.
    pub async fn make_directories(self, path: &FilePath, mode: u32) -> Result<Handle, Error> {
        let mut directory = Handle::root(self.fs).await?;
        for name in &path.names {
            directory = self.make_directory(&directory, name, mode).await?;
        }
        Ok(directory)
    }

    /// Renames an entry atomically, and replaces what `to` names.
    #[world::compile_once]
    pub async fn rename(&self, from: Place, to: Place) -> Result<(), Error> {
        let moved = from.found.ok_or(Error::NotFound)?;
        let Place { parent, name, mut found } = to;
        loop {
            if found.as_ref().is_some_and(|it| it.ino() == moved.ino()) {
                return Ok(());
            }
            from.parent.require_removal(self.user, &moved).await?;
            parent.require(self.user, WRITE | SEARCH).await?;
            let mut mode = RenameMode::NoReplace;
            if let Some(replaced) = found {
                parent.require_removal(self.user, &replaced).await?;
                check_kind(&replaced, moved.is_directory())?;
                mode = RenameMode::Replace;
            }
            // The move rewrites the directory's `..` entry.
            if moved.is_directory() && from.parent.ino() != parent.ino() {
                moved.require(self.user, WRITE).await?;
            }
            let (source, target) = ((from.parent.ino(), &*from.name), (parent.ino(), &*name));
            match self.fs.rename_inodes(source, target, mode).await {
                // Another client has created the name, so its replacement needs a check.
                Err(Error::Exists) if mode == RenameMode::NoReplace => {
                    found = parent.child(&name).await?;
                }
                renamed => return renamed.map(drop),
            }
        }
    }

    /// Removes an empty directory if `is_directory` is set, and otherwise a name of any other kind.
    pub async fn remove(self, place: Place, is_directory: bool) -> Result<(), Error> {
        let found = place.found.ok_or(Error::NotFound)?;
        self.remove_entry(&place.parent, &place.name, found, is_directory).await
    }

    #[world::compile_once]
    pub(super) async fn remove_entry(
        &self,
        parent: &Handle,
        name: &[u8],
        entry: Handle,
        is_directory: bool,
    ) -> Result<(), Error> {
        parent.require_removal(self.user, &entry).await?;
        check_kind(&entry, is_directory)?;
        // A file that is not open can be freed at once.
        drop(entry);
        if is_directory {
            Ok(self.fs.rmdir(parent.ino(), name).await?)
        } else {
            Ok(self.fs.unlink(parent.ino(), name).await?)
        }
    }
}

fn check_kind(entry: &Handle, wants_directory: bool) -> Result<(), Error> {
    match (entry.is_directory(), wants_directory) {
        (true, false) => Err(Error::IsDirectory),
        (false, true) => Err(Error::NotDirectory),
        _ => Ok(()),
    }
}
