//! Makes the kernel drop changed names while a call holds the lock of their directory.
//!
//! A thread of the daemon looks up each name. Its first check of the directory's permissions is
//! answered with `ESTALE`, so the kernel starts over and trusts no cached name. The lookup then
//! returns, or waits for the lock because the name is no longer cached. Either way no program finds
//! the old name any more.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use fuse::{
    Errno, Ino, Result, WalkedInode, Walker, Walkers, current_call, has_own_thread_ids, thread_of,
};
use parking_lot::Mutex;
use world::World;

use crate::kernel_cache::names::{Record, Records};

/// How often to check whether a walker waits for the directory's lock.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The most threads that one removal leaves waiting for the lock.
const MAX_BLOCKED_WALKERS: usize = 256;

/// The walkers of a mount, and what each is doing.
#[derive(Default)]
pub(crate) struct Walks {
    /// Set once the file system is mounted.
    pub(crate) walkers: OnceLock<Walkers>,
    /// By thread.
    active: Mutex<BTreeMap<u32, (Ino, Step)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Opening,
    /// The next check of the directory is refused.
    Starting(Record),
    Retrying(Record),
    /// The second check has passed, so the kernel revalidates the name next.
    Revalidating(Record),
    Revalidated,
}

/// A walker whose requests are recognized until this is dropped.
struct Active<'a> {
    walks: &'a Walks,
    walker: Walker,
    directory: Ino,
}

impl Active<'_> {
    fn set(&self, step: Step) {
        self.walks.active.lock().insert(self.walker.thread(), (self.directory, step));
    }

    fn has_retried(&self) -> bool {
        let active = self.walks.active.lock();
        let step = active.get(&self.walker.thread()).map(|(_, step)| *step);
        matches!(step, Some(Step::Revalidating(_) | Step::Revalidated))
    }

    /// Returns whether the thread is free for another name, or `None` if the name may still be cached.
    async fn revalidate(&self, name: &[u8], record: Record) -> Option<bool> {
        self.set(Step::Starting(record));
        let mut lookup = self.walker.look_up(name);
        match lookup.finish_unless_blocked(CHECK_INTERVAL, || self.has_retried()).await {
            Some(result) => (result.is_ok() && self.has_retried()).then_some(true),
            None => Some(false),
        }
    }
}

impl Drop for Active<'_> {
    fn drop(&mut self) {
        self.walks.active.lock().remove(&self.walker.thread());
    }
}

impl Walks {
    /// Makes the kernel revalidate `names`. It must not have cached the directory's attributes.
    /// Returns `None` if it may still trust one of the names.
    pub(crate) async fn revalidate(
        &self,
        world: &World,
        directory: &WalkedInode,
        names: &Records,
    ) -> Option<()> {
        let (mut free, mut blocked) = (None, 0);
        for (name, record) in names.iter().filter(|it| world.clock.now() < it.1.deadline) {
            let active = match free.take() {
                Some(active) => active,
                None if blocked < MAX_BLOCKED_WALKERS => self.start(directory).await?,
                None => return None,
            };
            if active.revalidate(name, *record).await? {
                free = Some(active);
            } else {
                blocked += 1;
            }
        }
        Some(())
    }

    async fn start(&self, directory: &WalkedInode) -> Option<Active<'_>> {
        let walker = self.walkers.get().filter(|_| has_own_thread_ids())?.start().await?;
        let active = Active { walks: self, walker, directory: directory.ino };
        active.set(Step::Opening);
        let report = |error: &_| tracing::debug!(%error, "cannot open a directory of this mount");
        active.walker.open_directory(directory.clone()).finish().await.inspect_err(report).ok()?;
        Some(active)
    }

    /// Call this when a GETATTR of `ino` is about to succeed. Returns whether a walker has sent it,
    /// which must not wait for a verification.
    ///
    /// # Errors
    /// `ESTALE` for the first one of a lookup.
    pub(crate) fn on_getattr(&self, ino: Ino) -> Result<bool> {
        let mut active = self.active.lock();
        let Some((directory, step)) = of_caller(&mut active) else { return Ok(false) };
        match *step {
            Step::Starting(record) if *directory == ino => {
                *step = Step::Retrying(record);
                return Err(Errno::STALE);
            }
            Step::Retrying(record) if *directory == ino => *step = Step::Revalidating(record),
            _ => {}
        }
        Ok(true)
    }

    /// Call this for each LOOKUP. Returns the name's record if a walker is revalidating it.
    pub(crate) fn on_lookup(&self) -> Option<Record> {
        let mut active = self.active.lock();
        let (_, step) = of_caller(&mut active)?;
        let Step::Revalidating(record) = *step else { return None };
        *step = Step::Revalidated;
        Some(record)
    }
}

fn of_caller(active: &mut BTreeMap<u32, (Ino, Step)>) -> Option<&mut (Ino, Step)> {
    if active.is_empty() { None } else { active.get_mut(&thread_of(current_call()?.process)) }
}
