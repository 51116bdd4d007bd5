//! The locks of a repository. A prune excludes all backups, and a backup others of its volume.
//!
//! A command writes an object and then lists the others, so of two that conflict at least one sees
//! the other. The objects are empty, so that a full disk accepts them. Any command deletes the lock
//! of one that seems dead. That judgement depends on clocks, so a holder does not rely on it: it
//! calls [`Lock::check`] after each change that is only safe under the lock. A lock's object is
//! written once, so if it exists then, nobody has taken the lock over before.

mod process;

use std::{fmt, time::Duration};

use bytes::Bytes;
use world::{Backoff, background::Owned, hex};

use self::process::Process;
use crate::{
    bug::Bug,
    error::{Error, Result},
    format::{
        manifest::Manifest,
        names::{LOCKS, PendingMarker, random},
    },
    repository::{ManifestObject, Repository},
};

/// A lock without a heartbeat in this time is taken for dead.
const EXPIRY: Duration = Duration::from_secs(600);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(15));
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);

/// What a lock is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Prune,
    /// The value stands for the volume.
    Backup([u8; 8]),
}

impl Purpose {
    fn conflicts_with(self, other: Self) -> bool {
        self == other || self == Self::Prune || other == Self::Prune
    }
}

/// The name of an object in the folder of the locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LockName {
    id: [u8; 16],
    /// Seconds since 1970.
    time: i64,
    /// `None` for a heartbeat of the lock `id`.
    holder: Option<(Purpose, Process)>,
}

impl LockName {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut fields = name.strip_prefix(LOCKS)?.strip_prefix('/')?.split('.');
        let (id, time) = (hex::decode(fields.next()?)?, fields.next()?.parse().ok()?);
        let purpose = match fields.next() {
            None => None,
            Some("prune") => Some(Purpose::Prune),
            Some(other) => Some(Purpose::Backup(hex::decode(other.strip_prefix("backup-")?)?)),
        };
        let mut holder = None;
        if let Some(purpose) = purpose {
            let (machine, pid) = (hex::decode(fields.next()?)?, fields.next()?.parse().ok()?);
            holder = Some((purpose, Process { machine, pid }));
        }
        let parsed = Self { id, time, holder };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{LOCKS}/{}.{}", hex::encode(&self.id), self.time)?;
        let Some((purpose, Process { machine, pid })) = self.holder else { return Ok(()) };
        match purpose {
            Purpose::Prune => f.write_str(".prune")?,
            Purpose::Backup(volume) => write!(f, ".backup-{}", hex::encode(&volume))?,
        }
        write!(f, ".{}.{pid}", hex::encode(&machine))
    }
}

/// A held lock. If it is dropped without [`Lock::release`], it stays until it is taken for dead.
pub(crate) struct Lock {
    repository: Repository,
    name: LockName,
    heartbeats: Owned,
}

impl Lock {
    /// Waits up to `wait` for the commands that conflict with `purpose`.
    pub(crate) async fn acquire(
        repository: &Repository,
        purpose: Purpose,
        wait: Duration,
    ) -> Result<Self> {
        if let Some(damage) = &repository.config_damage {
            return Err(Error::Damaged(damage.to_string()));
        }
        let (world, process) = (&repository.world, Process::current(repository.world.rng()));
        let (deadline, mut backoff) = (world.clock.now() + wait, BACKOFF);
        loop {
            let (id, time) = (random(world.rng()), world.clock.wall().seconds);
            let name = LockName { id, time, holder: Some((purpose, process)) };
            let Some(holder) = try_acquire(repository, name, purpose, process).await? else {
                let heartbeats =
                    Owned::spawn(world, "lock heartbeats", send_heartbeats(repository.clone(), id));
                return Ok(Self { repository: repository.clone(), name, heartbeats });
            };
            if world.clock.now() >= deadline {
                return Err(Error::Busy(format!("{repository} is in use by {holder}")));
            }
            if backoff == BACKOFF {
                tracing::warn!("the repository is in use by {holder}; waiting");
            }
            let pause = backoff.next_pause(world.rng());
            world.clock.sleep_until(deadline.min(world.clock.now() + pause)).await;
        }
    }

    /// Fails if the lock has been taken over at any time.
    pub(crate) async fn check(&self) -> Result<()> {
        if Bug::LostLockUnnoticed.is_enabled() {
            return Ok(());
        }
        let found = self.repository.store.get(&self.name.to_string(), 0).await?;
        found.map(drop).ok_or(Error::LockLost)
    }

    /// Writes and confirms a manifest. After an error, it may count all the same.
    ///
    /// A manifest that arrives after the lock was lost may use packs that a prune has deleted, and
    /// its writer may not live to delete it. So it is marked as pending until the lock is checked.
    pub(crate) async fn publish(&self, manifest: Manifest) -> Result<ManifestObject> {
        let (store, time) = (&self.repository.store, self.repository.world.clock.wall().seconds);
        let marker = PendingMarker { manifest: manifest.name, time }.to_string();
        store.put(&marker, Bytes::new()).await?;
        let has_spare = manifest.has_spare();
        let object = self.repository.save(manifest).await?;
        let checked = self.check().await;
        if matches!(checked, Err(Error::LockLost)) {
            // Otherwise a prune deletes it. The marker stays, in case an earlier attempt arrives.
            let _ = self.repository.delete_manifest(object.name).await;
        }
        checked?;
        store.delete(&marker).await?;
        let folder = self.repository.folder(object.name.kind).await?;
        let is_listed = folder.confirmed.contains(&object)
            && folder.with_spare.contains(&object.name) == has_spare;
        // A prune that has seen the marker may delete the manifest.
        self.check().await?;
        if is_listed { Ok(object) } else { Err(self.repository.has_lost(object.name)) }
    }

    pub(crate) async fn release(self) {
        self.heartbeats.abort();
        let store = &self.repository.store;
        let release = async {
            store.delete(&self.name.to_string()).await?;
            for name in list(&self.repository).await?.iter().filter(|it| it.id == self.name.id) {
                store.delete(&name.to_string()).await?;
            }
            Result::<()>::Ok(())
        };
        let world = &self.repository.world;
        // The command may have failed because the storage does not answer.
        let released = world.until(world.clock.now() + RELEASE_TIMEOUT, release).await;
        if !matches!(released, Ok(Ok(()))) {
            tracing::warn!("cannot release the repository's lock; it ends within ten minutes");
        }
    }
}

/// Returns a description of the holder that is in the way, if there is one.
async fn try_acquire(
    repository: &Repository,
    name: LockName,
    purpose: Purpose,
    own: Process,
) -> Result<Option<String>> {
    repository.store.put(&name.to_string(), Bytes::new()).await?;
    let conflict = find_conflict(repository, name.id, purpose, own).await;
    if !matches!(conflict, Ok(None)) {
        repository.store.delete(&name.to_string()).await?;
    }
    conflict
}

/// Also deletes the locks of dead commands.
async fn find_conflict(
    repository: &Repository,
    own_id: [u8; 16],
    purpose: Purpose,
    own: Process,
) -> Result<Option<String>> {
    let (names, now) = (list(repository).await?, repository.world.clock.wall().seconds);
    let live_holder = |id: [u8; 16]| {
        let mut of_lock = names.iter().filter(|name| name.id == id);
        let (purpose, process) = of_lock.clone().find_map(|name| name.holder)?;
        let is_recent = of_lock.any(|name| name.time.abs_diff(now) <= EXPIRY.as_secs());
        (is_recent && !process.has_ended(own)).then_some((purpose, process))
    };
    let mut conflict = None;
    for name in names.iter().filter(|name| name.id != own_id) {
        match live_holder(name.id) {
            None => repository.store.delete(&name.to_string()).await?,
            Some((other, process)) if other.conflicts_with(purpose) => {
                let command = if other == Purpose::Prune { "a prune" } else { "a backup" };
                let machine = match process.machine == own.machine {
                    true => "on this machine",
                    false => "elsewhere; if it was killed, its lock ends within ten minutes",
                };
                conflict = Some(format!("{command} (process {} {machine})", process.pid));
            }
            Some(_) => {}
        }
    }
    Ok(conflict)
}

async fn list(repository: &Repository) -> Result<Vec<LockName>> {
    let objects = repository.store.list(LOCKS).await?;
    Ok(objects.iter().filter_map(|object| LockName::parse(&object.name)).collect())
}

/// Keeps the two newest heartbeats, because a listing may miss one that is added meanwhile.
async fn send_heartbeats(repository: Repository, id: [u8; 16]) {
    let (clock, mut sent) = (&repository.world.clock, Vec::new());
    loop {
        clock.sleep(HEARTBEAT_INTERVAL).await;
        let name = LockName { id, time: clock.wall().seconds, holder: None }.to_string();
        match repository.store.put(&name, Bytes::new()).await {
            Ok(()) => sent.push(name),
            Err(error) => tracing::warn!(%error, "cannot renew the repository's lock; retrying"),
        }
        if sent.len() > 2 {
            let _ = repository.store.delete(&sent.remove(0)).await;
        }
    }
}
