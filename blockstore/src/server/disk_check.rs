//! Keeps a block server from formatting an empty directory while its disk may only be unmounted.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use world::World;

use super::map_session::{MAP_TIMEOUT, WARN_AFTER, warn_unregistered};
use crate::{
    engine::{Contents, halves},
    ids::ServerId,
    protocol::{
        empty_disk::{DiskReport, DiskVerdict, EmptyDiskPolicy},
        link::{LinkError, MapLink},
    },
};

/// The pause between two checks of the directory.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The check that precedes the opening of a block server's directory. It writes nothing without an
/// operator's consent.
#[derive(Clone, Debug)]
pub struct DiskCheck {
    server: ServerId,
    dir: PathBuf,
    policy: EmptyDiskPolicy,
    fast_half: Option<PathBuf>,
}

impl DiskCheck {
    /// The check of the directory `dir` of `server`.
    #[must_use]
    pub const fn new(server: ServerId, dir: PathBuf, policy: EmptyDiskPolicy) -> Self {
        Self { server, dir, policy, fast_half: None }
    }

    /// Also looks for the directory's fast half at `path`.
    #[must_use]
    pub fn with_fast_half(self, path: Option<PathBuf>) -> Self {
        Self { fast_half: path, ..self }
    }

    /// Whether the directory can be opened without asking the map.
    pub async fn passes(&self, world: &World) -> bool {
        self.examine(world, 0).await.is_none()
    }

    /// Whether a block server has formatted the directory. Blocks.
    #[must_use]
    pub fn is_formatted(&self, world: &World) -> bool {
        matches!(Contents::of(world, &self.dir), Contents::Formatted(_) | Contents::Used)
    }

    /// Waits, without a deadline, until the server's disk is there or the map lets the server format
    /// an empty one. Logs each new reason to wait for the disk, and passes it to `on_wait`.
    ///
    /// # Errors
    /// The map refuses this server. The message gives the remedy.
    pub async fn wait(
        &self,
        world: &World,
        link: &dyn MapLink,
        mut on_wait: impl FnMut(&str) + Send,
    ) -> Result<(), LinkError> {
        let server = self.server;
        let mut id = [0; 16];
        world.rng().fill(&mut id);
        let mut warn_at = Some(world.clock.now() + WARN_AFTER);
        let mut last = None;
        while let Some((report, was_halved)) = self.examine(world, u128::from_le_bytes(id)).await {
            let found = format!("block server {server} waits for its disk: {}", report.found);
            let message = format!("{found}; mount the disk, and the server starts by itself");
            let is_lost = report.policy == EmptyDiskPolicy::Wait && report.directory.is_none();
            let mut announce = |text: String| {
                if last.replace(text.clone()).as_ref() != Some(&text) {
                    tracing::warn!("{text}");
                    on_wait(&text);
                }
            };
            // The node's record is reason enough, even if no coordinator runs.
            if is_lost && warn_at.take().is_some() {
                announce(message.clone());
            }
            match link.check_disk(report, world.clock.now() + MAP_TIMEOUT).await {
                Ok(DiskVerdict::Start) => return self.abandon_if_halved(world, was_halved).await,
                Ok(DiskVerdict::Wait(reason)) => announce(format!("{message}; {reason}")),
                Err(LinkError::Unreachable(reason)) => {
                    if warn_at.take_if(|at| *at <= world.clock.now()).is_some() {
                        warn_unregistered(server, &reason);
                    }
                }
                Err(fatal) => return Err(fatal),
            }
            world.clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The data of a disk that `was_halved` is of no use without its index.
    async fn abandon_if_halved(&self, world: &World, was_halved: bool) -> Result<(), LinkError> {
        let (disk, dir) = (Arc::clone(&world.disk), self.dir.clone());
        let abandon = move || if was_halved { halves::abandon(&*disk, &dir) } else { Ok(()) };
        let refusal =
            |error| LinkError::Refused(format!("cannot empty {}: {error}", self.dir.display()));
        world.blocking(abandon).await.map_err(refusal)
    }

    /// The report for the map, unless the engine can be opened at once. Also says whether only the fast
    /// half is missing.
    async fn examine(&self, world: &World, process: u128) -> Option<(DiskReport, bool)> {
        let Self { server, policy, .. } = *self;
        let shown = self.dir.display();
        let files = world.clone();
        let (dir, wanted) = (self.dir.clone(), self.fast_half.clone());
        let look = move || {
            let contents = Contents::of(&files, &dir);
            let is_formatted = matches!(contents, Contents::Used | Contents::Formatted(_));
            let missing = halves::missing_half(&*files.disk, &dir, wanted.as_deref());
            (contents, seems_locked(&files, &dir), missing.filter(|_| is_formatted))
        };
        let (contents, is_locked, missing_half) = world.blocking(look).await;
        if let Some(found) = missing_half {
            // Starting anew deletes the data, so even a server without a node needs a consent.
            let policy = EmptyDiskPolicy::Wait;
            return Some((DiskReport { server, process, directory: None, policy, found }, true));
        }
        let (directory, found) = match contents {
            Contents::Used => return None,
            Contents::Empty if is_locked => {
                (None, format!("{shown} seems to be encrypted, and must be unlocked"))
            }
            Contents::Empty => (None, format!("{shown} is empty")),
            Contents::Absent(error) if error.kind() == ErrorKind::NotFound => {
                (None, format!("{shown} does not exist"))
            }
            // The engine explains the error, and the registration checks the directory.
            _ if policy == EmptyDiskPolicy::ReplaceIfSafe => return None,
            Contents::Absent(error) => (None, format!("{shown} cannot be read: {error}")),
            Contents::Formatted(id) => (Some(id), format!("{shown} is not its last directory")),
        };
        Some((DiskReport { server, process, directory, policy, found }, false))
    }
}

/// Whether all names in `dir` are as long as those that fscrypt shows without the key. Blocks.
fn seems_locked(world: &World, dir: &Path) -> bool {
    const MIN_ENCRYPTED_NAME_BYTES: usize = 32;
    let paths = world.disk.list(dir).unwrap_or_default();
    let mut names = paths.iter().filter_map(|path| path.file_name());
    !paths.is_empty() && names.all(|name| name.len() >= MIN_ENCRYPTED_NAME_BYTES)
}
