//! Resolves the paths in a configuration file: a relative path counts from the file's directory,
//! and `~` is the home directory.
//!
//! A server must not start on an empty directory by accident, so a relative path is refused if only
//! the directory below the working directory has a server's state.

use std::path::{Component, Path, PathBuf};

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

/// Whether `init` or `join` has created `dir`.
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

    /// Resolves the path of a file.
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
            let base = world::shell::quoted(&self.base);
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
        let current = self.expand(key, path)?;
        let other = self.working_dir.join(&*path);
        if has_state(&other) && !has_state(&current) && !is_node_dir(&self.base) {
            return Err(format!(
                "{key} = {path:?} counts from the configuration file, but the server's state is in \
                 {}: write that absolute path",
                other.display()
            ));
        }
        *path = current;
        Ok(())
    }

    /// Resolves the path of a Unix socket. Other addresses stay as they are.
    pub(super) fn resolve_socket(&self, key: &str, address: &mut Address) -> Result<(), String> {
        let Address::Unix(path) = address else { return Ok(()) };
        let absolute = self.expand(key, path)?;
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
