//! Resolves the paths in a configuration file: a relative path counts from the file's directory,
//! and `~` is the home directory.
//!
//! Release 0.1.0 counted relative paths from the working directory. A directory or socket that
//! exists there stays in use, because a server must not start on an empty directory by accident.

use std::{
    os::unix::fs::FileTypeExt as _,
    path::{Component, Path, PathBuf},
};

use world::Address;

/// The size of `sun_path` without its terminating zero.
const MAX_SOCKET_PATH_BYTES: usize = 107;

/// The directories from which the paths of one file count.
pub struct Paths {
    /// The directory of the configuration file.
    pub(super) base: PathBuf,
    pub(super) working_dir: PathBuf,
    pub(super) home: Option<PathBuf>,
}

/// Whether `init` or `join` has created `dir`. Release 0.1.0 had no such directories.
fn is_node_dir(dir: &Path) -> bool {
    dir.join("node.toml").exists()
}

impl Paths {
    pub(super) fn of_file(file: &Path) -> Self {
        let working_dir = std::env::current_dir().unwrap_or_default();
        // A pipe, such as `/dev/stdin`, has no directory.
        let file = file.canonicalize().ok().filter(|file| file.is_file());
        let base = file.as_deref().and_then(Path::parent).unwrap_or(&working_dir).to_owned();
        Self { base, working_dir, home: std::env::home_dir() }
    }

    /// Resolves a path whose key release 0.1.0 did not have.
    pub(super) fn resolve(&self, key: &str, path: &mut PathBuf) -> Result<(), String> {
        *path = self.expand(key, path)?;
        Ok(())
    }

    /// Warns if the file belongs to a node directory that was copied or moved, and `tls_dir` still
    /// refers to the original. Earlier releases wrote absolute paths.
    pub(super) fn check_own_keys(&self, tls_dir: &Path) {
        let own = self.base.join("tls");
        if tls_dir == own || !is_node_dir(&self.base) || !own.is_dir() {
            return;
        }
        let is_same = tls_dir.canonicalize().ok() == own.canonicalize().ok();
        if !is_same && (!tls_dir.exists() || tls_dir.parent().is_some_and(is_node_dir)) {
            let base = self.base.display();
            tracing::warn!(
                "{base} was copied or moved, and still uses the key in {}; `plumeria node set \
                 {base} --relocate` makes it use its own files",
                tls_dir.display()
            );
        }
    }

    /// Resolves the directory of a server.
    pub(super) fn resolve_dir(&self, key: &str, path: &mut PathBuf) -> Result<(), String> {
        // Every server creates this file in its directory.
        let has_state = |dir: &Path| dir.join("lock").exists();
        let (previous, current) = (self.working_dir.join(&*path), self.expand(key, path));
        let has_moved = current.as_ref().is_ok_and(|dir| has_state(dir)) && !has_state(&previous);
        let may_be_previous = !path.as_os_str().is_empty() && !is_node_dir(&self.base);
        let keep_previous = may_be_previous && previous.is_dir() && !has_moved;
        *path = if keep_previous { Self::keep(key, previous, current) } else { current? };
        Ok(())
    }

    /// Resolves the path of a Unix socket. Other addresses stay as they are.
    pub(super) fn resolve_socket(&self, key: &str, address: &mut Address) -> Result<(), String> {
        let Address::Unix(path) = address else { return Ok(()) };
        let is_socket = |path: &Path| path.metadata().is_ok_and(|m| m.file_type().is_socket());
        let has_parent = |path: &Path| path.parent().is_some_and(Path::is_dir);
        let (previous, current) = (self.working_dir.join(&*path), self.expand(key, path));
        let is_possible = current.as_ref().is_ok_and(|socket| has_parent(socket));
        let keep_previous = is_socket(&previous) || (has_parent(&previous) && !is_possible);
        let absolute = if keep_previous { Self::keep(key, previous, current) } else { current? };
        let fits = |path: &&Path| path.as_os_str().len() <= MAX_SOCKET_PATH_BYTES;
        let relative = absolute.strip_prefix(&self.working_dir).ok();
        let Some(usable) = Some(absolute.as_path()).filter(fits).or(relative.filter(fits)) else {
            return Err(format!(
                "{key}: the socket path {} is longer than the {MAX_SOCKET_PATH_BYTES} bytes that \
                 Linux allows",
                absolute.display()
            ));
        };
        *path = usable.to_owned();
        Ok(())
    }

    /// Returns `previous`, with a warning unless `current` is the same file.
    fn keep(key: &str, previous: PathBuf, current: Result<PathBuf, String>) -> PathBuf {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if !current.is_ok_and(|current| real(&current) == real(&previous)) {
            tracing::warn!(
                "{key}: using {}, which was found from the working directory; a relative path \
                 normally counts from the configuration file, so write this absolute path there",
                previous.display()
            );
        }
        previous
    }

    fn expand(&self, key: &str, path: &Path) -> Result<PathBuf, String> {
        let mut components = path.components();
        let first = components.next().ok_or_else(|| format!("{key} must not be empty"))?;
        let Component::Normal(first) = first else {
            return Ok(self.base.join(path).components().collect());
        };
        let refusal = |reason: &str| format!("{key} = {path:?}: {reason}; write an absolute path");
        match first.as_encoded_bytes() {
            b"~" => {
                let home = self.home.as_ref().filter(|home| home.is_absolute());
                let home = home.ok_or_else(|| refusal("the home directory is unknown"))?;
                Ok(home.iter().chain(components.as_path()).collect())
            }
            [b'~', ..] => Err(refusal("`~USER` is not supported")),
            [b'$', ..] => Err(refusal("environment variables are not expanded")),
            _ => Ok(self.base.join(path)),
        }
    }
}
