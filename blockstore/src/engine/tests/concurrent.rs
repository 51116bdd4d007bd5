//! Tests of races inside the engine. Hooks in the index inject the concurrent operation at a chosen
//! moment.

use std::{
    sync::{
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    task::{Context, Poll, Wake, Waker},
};

use world::testing::{DEADLINE, timeout};

use super::*;

/// Too large for the journal, so a commit writes the index.
const LARGE: u64 = 5 * PAGE;

type Hook = Box<dyn FnOnce() + Send>;

/// One-shot hooks and counters of an index.
#[derive(Default)]
pub(super) struct Hooks {
    /// Runs before the first row of a scan, after the scan has taken its snapshot.
    row: Mutex<Option<Hook>>,
    /// Runs before a batch with blocks is written.
    write: Mutex<Option<Hook>>,
    /// Makes that write fail.
    fails: AtomicBool,
    /// Runs after the next lookup of a row.
    get: Mutex<Option<Hook>>,
    /// The number of rows scanned.
    pub(super) rows_scanned: AtomicU64,
    /// The number of scans.
    pub(super) seeks: AtomicU64,
}

fn run_hook(hook: &Mutex<Option<Hook>>) {
    let hook = hook.lock().take();
    if let Some(hook) = hook {
        hook();
    }
}

struct HookedIndex(rocks::Rocks, Arc<Hooks>);

impl Rows for HookedIndex {
    fn get(&self, key: &[u8]) -> Result<Option<bytes::Bytes>, StoreError> {
        let row = self.0.get(key);
        run_hook(&self.1.get);
        row
    }
}

impl Index for HookedIndex {
    fn frozen(&self) -> Box<dyn Rows + '_> {
        self.0.frozen()
    }

    fn each(
        &self,
        from: &[u8],
        before: &[u8],
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.1.seeks.fetch_add(1, Ordering::Relaxed);
        self.0.each(from, before, &mut |key, value| {
            run_hook(&self.1.row);
            self.1.rows_scanned.fetch_add(1, Ordering::Relaxed);
            each(key, value)
        })
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        // Every batch has the row with the journal generation.
        if batch.0.len() > 1 {
            run_hook(&self.1.write);
            if self.1.fails.load(Ordering::Relaxed) {
                return Err(StoreError::Stopped("simulated power loss".to_owned()));
            }
        }
        self.0.write(batch)
    }
}

pub(super) fn open_hooked(world: &World, dir: &Path) -> (Arc<Engine>, Arc<Hooks>) {
    let hooks = Arc::new(Hooks::default());
    let index = |path: &Path| {
        let rocks = rocks::Rocks::open(&world.disk, path, 16 << 20)?;
        Ok(Arc::new(HookedIndex(rocks, Arc::clone(&hooks))) as Arc<dyn Index>)
    };
    let config = settings(dir);
    (Arc::new(Engine::with_index(world, config, index, CommitterMode::Thread).unwrap()), hooks)
}

fn listed(engine: &Engine) -> Vec<(u64, u64)> {
    let (blocks, _) = engine.list(HashRange::ALL, None, 100).unwrap();
    blocks.into_iter().map(|(id, version)| (id.block, version.order.0)).collect()
}

/// A stale version in the list would make an out-of-date member appear to be in sync.
#[test]
fn list_during_commit_has_latest_version() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        write(&engine, 0, &pattern(LARGE, 1), 1);
        commit(&engine);
        write(&engine, 0, &pattern(LARGE, 2), 2);
        let other = Arc::clone(&engine);
        *hooks.row.lock() = Some(Box::new(move || commit(&other)));
        assert_eq!(listed(&engine), [(0, 2)]);
        assert!(hooks.row.lock().is_none());
    });
}

/// Data with another write's version would make a replica appear to be in sync.
#[test]
fn fetch_during_a_write_matches_its_version() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        write(&engine, 0, &pattern(LARGE, 1), 1);
        commit(&engine);
        let other = Arc::clone(&engine);
        *hooks.get.lock() = Some(Box::new(move || write(&other, 0, &pattern(LARGE, 2), 2)));
        let content = engine.fetch(BlockId { volume: VOLUME, block: 0 }).unwrap();
        assert_eq!(content.version.order.0, 2);
        assert_eq!(content.body[..PAGE as usize], pattern(PAGE, 2));
    });
}

/// Otherwise a resync would miss a discard that only the head has applied.
#[test]
fn range_discard_versions_committing_block() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        let id = BlockId { volume: VOLUME, block: 0 };
        let discarded_meanwhile = |order| {
            let (sender, result) = mpsc::channel();
            let other = Arc::clone(&engine);
            *hooks.write.lock() = Some(Box::new(move || {
                discard(&other, 0, BLOCK * 100, order);
                sender.send((listed(&other), other.version(id).unwrap())).unwrap();
            }));
            commit(&engine);
            result.recv().unwrap()
        };
        write(&engine, 0, &pattern(PAGE, 1), 5);
        let content = engine.fetch(id).unwrap();
        assert_eq!(discarded_meanwhile(6), (vec![(0, 6)], version(6)), "a new block");
        engine.install(id, &content).unwrap();
        assert_eq!(discarded_meanwhile(8), (vec![(0, 8)], version(8)), "an installed block");
    });
}

/// Starts a heavy commit of block 0, which pauses before its index write until the sender is used.
fn paused_commit(engine: &Engine, hooks: &Hooks) -> (CommitFuture, mpsc::Sender<()>) {
    let ((begin, begun), (resume, resumed)) = (mpsc::channel(), mpsc::channel());
    *hooks.write.lock() = Some(Box::new(move || {
        begin.send(()).unwrap();
        resumed.recv().unwrap();
    }));
    write(engine, 0, &pattern(LARGE, 1), 1);
    let commit = engine.commit(vec![HashRange::ALL]);
    begun.recv().unwrap();
    (commit, resume)
}

fn commit_chunk(engine: &Engine, chunk: u64) -> CommitFuture {
    let hash = chunk_hash(VOLUME, chunk);
    engine.commit(vec![HashRange { first: hash, last: hash }])
}

fn in_time(commit: CommitFuture) {
    let answer = timeout(DEADLINE, commit);
    tokio::runtime::Handle::current().block_on(answer).expect("the commit timed out").unwrap();
}

#[test]
fn light_commits_survive_two_crashes() {
    on_runtime(|world, dir| {
        for chunk in [1, 2] {
            let (engine, hooks) = open_hooked(world, dir);
            hooks.fails.store(true, Ordering::Relaxed);
            let (heavy, resume) = paused_commit(&engine, &hooks);
            write(&engine, chunk * CHUNK, &pattern(PAGE, 2), 2);
            in_time(commit_chunk(&engine, chunk));
            resume.send(()).unwrap();
            tokio::runtime::Handle::current().block_on(heavy).unwrap_err();
        }
        let engine = reopened(world, dir);
        for chunk in [1, 2] {
            assert!(
                read(&engine, chunk * CHUNK, PAGE as usize) == pattern(PAGE, 2),
                "chunk {chunk}"
            );
        }
    });
}

#[test]
fn light_commit_overtakes_other_chunks_only() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        let (heavy, resume) = paused_commit(&engine, &hooks);
        let [mut same, other] = [0, 1].map(|chunk| {
            write(&engine, chunk * CHUNK + BLOCK, &pattern(PAGE, 2), 2 + chunk);
            commit_chunk(&engine, chunk)
        });
        in_time(other);
        assert_eq!((&mut same).now_or_never(), None, "the same chunk waits for the heavy commit");
        assert_eq!(engine.usage().dirty, LARGE + PAGE);
        resume.send(()).unwrap();
        [heavy, same].into_iter().for_each(in_time);
        drop(engine);
        let engine = reopened(world, dir);
        assert_eq!(read(&engine, 0, LARGE as usize), pattern(LARGE, 1));
        for at in [BLOCK, CHUNK + BLOCK] {
            assert_eq!(read(&engine, at, PAGE as usize), pattern(PAGE, 2));
        }
    });
}

/// Queues a flush behind a running one, stops the engine with `end`, and returns the queued flush's
/// result.
fn queued_flush(end: impl FnOnce(Arc<Engine>) + Send + 'static) -> Result<(), StoreError> {
    let mut answer = None;
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        let (first, resume) = paused_commit(&engine, &hooks);
        write(&engine, 0, &pattern(LARGE, 2), 2);
        let second = engine.commit(vec![HashRange::ALL]);
        let core = Arc::clone(&engine.core);
        let ended = std::thread::spawn(move || end(engine));
        while !core.queue.has_ended() {
            std::thread::yield_now();
        }
        drop(core);
        resume.send(()).unwrap();
        let in_time = timeout(DEADLINE, second);
        let runtime = tokio::runtime::Handle::current();
        assert_eq!(runtime.block_on(first), Ok(()));
        answer = Some(runtime.block_on(in_time).expect("the flush timed out"));
        ended.join().unwrap();
    });
    answer.unwrap()
}

/// An unanswered flush would keep the directory locked.
#[test]
fn close_completes_a_queued_flush() {
    assert_eq!(queued_flush(|engine| engine.close(true).unwrap()), Ok(()));
}

#[test]
fn drop_fails_a_queued_flush() {
    let result = queued_flush(drop);
    assert!(matches!(result, Err(StoreError::Stopped(_))), "{result:?}");
}

/// A waker that records whether the state is locked when the dirty bytes are published.
struct LockWitness(Arc<EngineCore>, Mutex<Vec<bool>>);

impl Wake for LockWitness {
    fn wake(self: Arc<Self>) {
        self.1.lock().push(self.0.state.is_locked());
    }
}

/// A stale value published last would block writers until the next commit.
#[test]
fn dirty_bytes_are_published_under_lock() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        let witness = Arc::new(LockWitness(Arc::clone(&engine.core), Mutex::default()));
        let waker = Waker::from(Arc::clone(&witness));
        let mut dirty = engine.core.dirty.subscribe();
        for change in [|engine: &Engine| write(engine, 0, &[1; 4096], 1), commit] {
            drop(dirty.borrow_and_update());
            let mut changed = std::pin::pin!(dirty.changed());
            let polled = changed.as_mut().poll(&mut Context::from_waker(&waker));
            assert!(matches!(polled, Poll::Pending));
            change(&engine);
        }
        assert_eq!(*witness.1.lock(), [true, true]);
    });
}

/// Recovering a dead mount discards nearly all free space, and every commit waits for that scan.
#[test]
fn range_discard_skips_other_chunks() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        for block in 0..100 {
            write(&engine, block * BLOCK, &pattern(LARGE, 1), block + 1);
        }
        write(&engine, CHUNK, &pattern(PAGE, 1), 101);
        commit(&engine);
        let before = hooks.rows_scanned.load(Ordering::Relaxed);
        discard(&engine, CHUNK, 2 * CHUNK, 102);
        commit(&engine);
        let seen = hooks.rows_scanned.load(Ordering::Relaxed) - before;
        assert!(seen < 20, "{seen} rows were scanned");
        assert_eq!(read(&engine, CHUNK, 4096), vec![0; 4096]);
        assert_eq!(read(&engine, 99 * BLOCK, 4096), pattern(PAGE, 1));
    });
}

/// During an in-place write, the slot has the new data while the index has the old checksum.
#[test]
fn in_place_write_is_not_seen_as_damage() {
    on_runtime(|world, dir| {
        let (engine, hooks) = open_hooked(world, dir);
        write(&engine, 0, &pattern(LARGE, 1), 1);
        commit(&engine);
        write(&engine, 512, &[9; 512], 2);
        // This write makes the commit heavy, so the sector is checkpointed too.
        write(&engine, BLOCK, &pattern(LARGE, 3), 3);
        let before = engine.read(VOLUME, 0, 4096).unwrap();
        let ((sender, result), other) = (mpsc::channel(), Arc::clone(&engine));
        *hooks.write.lock() =
            Some(Box::new(move || sender.send(other.read(VOLUME, 0, 4096)).unwrap()));
        commit(&engine);
        assert_eq!(result.try_recv().unwrap(), Ok(before));
    });
}
