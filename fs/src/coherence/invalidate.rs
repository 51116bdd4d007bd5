//! Having the kernel forget what it keeps under a lock that goes, while programs go on using it.
//!
//! To drop a page the kernel waits for the request that holds it, so requests must be answered meanwhile; and each that is
//! answered may leave a new page behind. So the kernel is told again until none was. A program in a tight loop would never
//! let that happen: its requests are held back for a moment, and let through only if the kernel turns out to wait for them.
//! How the kernel is told is not known here.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt, stream};
use lockservice::{Mode, Span};

use crate::{
    bug::{self, Bug},
    coherence::revoke::inodes,
    fs::Fs,
    kernel::{KernelCache, MAX_IO_PAUSE},
    layout::{geometry::InodeNo, inode::FileType},
    state::State,
};

/// Inodes that the kernel is told to forget at once.
const ABREAST: usize = 64;
/// So often it is told before anybody is held back.
const FREE_ROUNDS: u32 = 3;
/// How long busy programs get to run into a gate that holds them back. The pages of requests that wait already are not
/// waited for.
const GATHER: Duration = Duration::from_millis(1);

impl Fs {
    /// Lets the kernel forget what it knows under `span`, or only what of it is `mapped`, and closes `gate` when nothing has
    /// slipped in behind that. A mount that never gets there is fenced, as any that keeps a lock too long: a page that stayed
    /// in a mapping would later be written over what others wrote.
    pub(crate) async fn close_behind_kernel(&self, span: Span, gate: u64, mapped: bool) {
        let kernel = self.kernel.read().clone();
        let Some(kernel) = kernel.filter(|_| !bug::is_enabled(Bug::KernelKeeps)) else { return };
        for round in 0.. {
            tracing::debug!(?span, round, "the kernel is told to forget");
            if round >= FREE_ROUNDS {
                self.state.lock().gates.hold_back(gate);
                self.world.clock.sleep(GATHER).await;
            }
            let known = {
                let mut state = self.state.lock();
                let passed = state.gates.watch(gate);
                let is_due = |ino: &InodeNo| round == 0 || passed.contains(&ino.lock());
                state.in_kernel(span, mapped).filter(is_due).collect()
            };
            self.without_blocking(gate, self.tell_kernel(&*kernel, known)).await;
            if self.state.lock().gates.close_if_unused(gate) {
                return;
            }
        }
    }

    /// Waits for `told`, which may itself wait for those who are held back at `gate`.
    async fn without_blocking(&self, gate: u64, told: impl Future<Output = ()> + Send) {
        let mut told = pin!(told);
        let soon = self.world.clock.now() + MAX_IO_PAUSE;
        let is_told = self.world.until(soon, &mut told).await.is_ok();
        // What ended late may have ended by taking them for requests that wait for a lock.
        if !is_told || self.world.clock.now() >= soon {
            self.state.lock().gates.let_through(gate);
            self.signals.settled.notify_waiters();
        }
        if !is_told {
            told.await;
        }
    }

    /// Lets the kernel forget these inodes, and no others: a page elsewhere may be held by a read that waits for a lock, and
    /// two mounts could wait for each other so.
    async fn tell_kernel(&self, kernel: &dyn KernelCache, inos: Vec<InodeNo>) {
        let forget = |ino| async move {
            let kind = self.state.lock().inodes.get(&ino).and_then(|slot| slot.inode.file_type());
            // Unknown here: the kernel is told both.
            if kind.is_none_or(|kind| kind == FileType::Directory) {
                kernel.drop_names(ino).await;
            }
            kernel.drop_pages(ino, &|| self.cached_size(ino)).await;
        };
        stream::iter(inos).for_each_concurrent(ABREAST, forget).await;
    }

    /// The size of a file, if it is in memory and this mount still has its lock.
    #[must_use]
    pub fn cached_size(&self, ino: InodeNo) -> Option<u64> {
        let state = self.state.lock();
        let slot = state.inodes.get(&ino).filter(|slot| slot.has_data())?;
        let ours = !state.gates.shut(ino.lock(), Mode::Shared, true)
            && self.locks.held(ino.lock(), Mode::Shared).is_some();
        ours.then_some(slot.size)
    }
}

impl State {
    /// The inodes under `span` that the kernel knows, or those of them that may be `mapped` for writing.
    fn in_kernel(&self, span: Span, mapped: bool) -> impl Iterator<Item = InodeNo> {
        let looked_up =
            inodes(span).into_iter().flat_map(|(from, to)| self.lookups.range(from..to));
        let root = span.contains(InodeNo::ROOT.lock()).then_some(InodeNo::ROOT);
        let all = looked_up.map(|(ino, _)| *ino).chain(root);
        all.filter(move |ino| !mapped || self.mapped.contains_key(ino))
    }
}
