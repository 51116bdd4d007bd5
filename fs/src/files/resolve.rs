//! Resolves paths, one name at a time.

use bytes::Bytes;

use super::{Handle, View};
use crate::{Error, Kind, permissions::SEARCH};

/// The most symbolic links in one path, as in Linux.
const MAX_LINKS: u32 = 40;

/// A path from the root of the volume.
#[derive(Clone, Debug)]
pub struct FilePath {
    pub(super) names: Vec<Bytes>,
    /// The path ends in a slash.
    pub names_directory: bool,
}

fn names_of(path: &[u8]) -> impl DoubleEndedIterator<Item = Bytes> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(Bytes::copy_from_slice)
}

impl FilePath {
    /// Reads a path as the kernel does.
    ///
    /// # Errors
    /// If it is empty, or has a NUL.
    pub fn parse(path: &[u8]) -> Result<Self, Error> {
        match path {
            [] => Err(Error::NotFound),
            _ if path.contains(&0) => Err(Error::Invalid),
            _ => {
                Ok(Self { names: names_of(path).collect(), names_directory: path.ends_with(b"/") })
            }
        }
    }

    /// The path with these components.
    pub fn of<N: AsRef<[u8]>>(names: impl IntoIterator<Item = N>) -> Self {
        let names = names.into_iter().map(|name| Bytes::copy_from_slice(name.as_ref()));
        Self { names: names.collect(), names_directory: false }
    }
}

/// Which symbolic links of a path are followed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Links {
    /// None.
    Never,
    /// All but the last component.
    ExceptLast,
    /// All.
    Always,
}

/// A name in a directory.
pub struct Place {
    /// The directory.
    pub parent: Handle,
    /// The name.
    pub name: Bytes,
    /// What the name refers to, if it exists.
    pub found: Option<Handle>,
}

impl Place {
    /// The directory and the name. Closes what the name refers to.
    #[must_use]
    pub fn into_name(self) -> (Handle, Bytes) {
        (self.parent, self.name)
    }
}

/// Where a path leads.
pub enum Target {
    /// To a name, which need not exist.
    Place(Box<Place>),
    /// The path ends in the root, `.` or `..`.
    Directory(Handle),
}

impl Target {
    /// The name that the path ends in, if any.
    #[must_use]
    pub fn into_place(self) -> Option<Place> {
        match self {
            Self::Place(place) => Some(*place),
            Self::Directory(_) => None,
        }
    }
}

impl View<'_> {
    /// Resolves `path`, whose last component need not exist.
    ///
    /// # Errors
    /// As the kernel's lookup of a path.
    #[world::compile_once]
    pub async fn resolve(&self, path: &FilePath, links: Links) -> Result<Target, Error> {
        let mut pending: Vec<Bytes> = path.names.iter().rev().cloned().collect();
        let mut directory = Handle::root(self.fs).await?;
        let (mut ancestors, mut followed) = (Vec::new(), 0);
        while let Some(name) = pending.pop() {
            if name == "." || name == ".." {
                directory.require(self.user, SEARCH).await?;
                if name == ".." {
                    directory = ancestors.pop().unwrap_or(directory);
                }
                continue;
            }
            let is_last = pending.is_empty();
            let follows = links == Links::Always || links == Links::ExceptLast && !is_last;
            match self.child(&directory, &name).await? {
                Some(link) if link.attributes.kind == Kind::Symlink && follows => {
                    followed += 1;
                    if followed > MAX_LINKS {
                        return Err(Error::Loop);
                    }
                    let target = self.fs.readlink(link.ino()).await?;
                    if target.starts_with(b"/") {
                        ancestors.clear();
                        directory = Handle::root(self.fs).await?;
                    }
                    pending.extend(names_of(&target).rev());
                }
                Some(found) if !found.is_directory() && (!is_last || path.names_directory) => {
                    return Err(Error::NotDirectory);
                }
                found if is_last => {
                    return Ok(Target::Place(Box::new(Place { parent: directory, name, found })));
                }
                Some(next) => ancestors.push(std::mem::replace(&mut directory, next)),
                None => return Err(Error::NotFound),
            }
        }
        Ok(Target::Directory(directory))
    }

    /// Opens the inode at `path`.
    ///
    /// # Errors
    /// As [`Self::resolve`], or if the inode does not exist.
    pub async fn find(self, path: &FilePath, links: Links) -> Result<Handle, Error> {
        match self.resolve(path, links).await? {
            Target::Place(place) => Ok(place.found.ok_or(Error::NotFound)?),
            Target::Directory(directory) => Ok(directory),
        }
    }

    /// The name that `path` ends in. No symbolic link is followed.
    ///
    /// # Errors
    /// As [`Self::resolve`]; [`Error::Invalid`] if the path ends in no name.
    pub async fn place(self, path: &FilePath) -> Result<Place, Error> {
        self.resolve(path, Links::Never).await?.into_place().ok_or(Error::Invalid)
    }
}
