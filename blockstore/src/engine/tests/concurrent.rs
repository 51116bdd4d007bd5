//! What happens while the engine is in the midst of something: the index does it, at a moment that the test chooses.

use std::{
    sync::{
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    task::{Context, Poll, Wake, Waker},
};

use super::*;

/// More than goes to the journal: the index is written at once.
const LARGE: u64 = 5 * PAGE;

type Deed = Box<dyn FnOnce() + Send>;

/// What is done once, when the index is at it.
#[derive(Default)]
struct Deeds {
    /// Before the first row that is gone through, when it is settled which rows there are.
    row: Mutex<Option<Deed>>,
    /// Before a batch of blocks is written.
    write: Mutex<Option<Deed>>,
    /// It is not written then.
    fails: AtomicBool,
    /// Rows that were gone through.
    seen: AtomicU64,
}

fn perform(deed: &Mutex<Option<Deed>>) {
    let deed = deed.lock().take();
    if let Some(deed) = deed {
        deed();
    }
}

struct Watched(rocks::Rocks, Arc<Deeds>);

impl Rows for Watched {
    fn get(&self, key: &[u8]) -> Result<Option<bytes::Bytes>, StoreError> {
        self.0.get(key)
    }
}

impl Index for Watched {
    fn frozen(&self) -> Box<dyn Rows + '_> {
        self.0.frozen()
    }

    fn each(
        &self,
        from: &[u8],
        before: &[u8],
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.0.each(from, before, &mut |key, value| {
            perform(&self.1.row);
            self.1.seen.fetch_add(1, Ordering::Relaxed);
            each(key, value)
        })
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        // Each has the row that names the journal's filling.
        if batch.0.len() > 1 {
            perform(&self.1.write);
            if self.1.fails.load(Ordering::Relaxed) {
                return Err(StoreError::Stopped("the power is gone".to_owned()));
            }
        }
        self.0.write(batch)
    }
}

fn watched(world: &World, dir: &Path) -> (Arc<Engine>, Arc<Deeds>) {
    let deeds = Arc::new(Deeds::default());
    let index = |path: &Path| {
        let rocks = rocks::Rocks::open(&world.disk, path)?;
        Ok(Arc::new(Watched(rocks, Arc::clone(&deeds))) as Arc<dyn Index>)
    };
    let config = settings(dir);
    (Arc::new(Engine::with_index(world, config, index, CommitterMode::Thread).unwrap()), deeds)
}

fn listed(engine: &Engine) -> Vec<(u64, u64)> {
    let (blocks, _) = engine.list(HashRange::ALL, None, 100).unwrap();
    blocks.into_iter().map(|(id, version)| (id.block, version.order.0)).collect()
}

/// A member that is behind was taken for equal, and lacked what had been acknowledged.
#[test]
fn a_list_tells_the_latest_version_of_a_block_whose_commit_ends_meanwhile() {
    on_runtime(|world, dir| {
        let (engine, deeds) = watched(world, dir);
        write(&engine, 0, &pattern(LARGE, 1), 1);
        commit(&engine);
        write(&engine, 0, &pattern(LARGE, 2), 2);
        let other = Arc::clone(&engine);
        *deeds.row.lock() = Some(Box::new(move || commit(&other)));
        assert_eq!(listed(&engine), [(0, 2)]);
        assert!(deeds.row.lock().is_none());
    });
}

/// The head alone had the discard, and nobody saw that the members differ.
#[test]
fn a_wide_discard_counts_for_a_block_that_is_being_committed() {
    on_runtime(|world, dir| {
        let (engine, deeds) = watched(world, dir);
        let id = BlockId { volume: VOLUME, block: 0 };
        let discarded_meanwhile = |order| {
            let (tell, told) = mpsc::channel();
            let other = Arc::clone(&engine);
            *deeds.write.lock() = Some(Box::new(move || {
                discard(&other, 0, BLOCK * 100, order);
                tell.send((listed(&other), other.version(id).unwrap())).unwrap();
            }));
            commit(&engine);
            told.recv().unwrap()
        };
        write(&engine, 0, &pattern(PAGE, 1), 5);
        let content = engine.fetch(id).unwrap();
        assert_eq!(discarded_meanwhile(6), (vec![(0, 6)], version(6)), "a new block");
        engine.install(id, &content).unwrap();
        assert_eq!(discarded_meanwhile(8), (vec![(0, 8)], version(8)), "one that was installed");
    });
}

/// A heavy commit of the first block, which stands before its last step until it is told to go on.
fn held_up(engine: &Engine, deeds: &Deeds) -> (CommitFuture, mpsc::Sender<()>) {
    let ((begin, begun), (go, gone)) = (mpsc::channel(), mpsc::channel());
    *deeds.write.lock() = Some(Box::new(move || {
        begin.send(()).unwrap();
        gone.recv().unwrap();
    }));
    write(engine, 0, &pattern(LARGE, 1), 1);
    let commit = engine.commit(vec![HashRange::ALL]);
    begun.recv().unwrap();
    (commit, go)
}

fn commit_chunk(engine: &Engine, chunk: u64) -> CommitFuture {
    let hash = chunk_hash(VOLUME, chunk);
    engine.commit(vec![HashRange { first: hash, last: hash }])
}

fn in_time(commit: CommitFuture) {
    let answer = tokio::time::timeout(Duration::from_secs(30), commit);
    tokio::runtime::Handle::current().block_on(answer).expect("it is answered").unwrap();
}

#[test]
fn light_commits_outlive_two_crashes_in_the_midst_of_heavy_ones() {
    on_runtime(|world, dir| {
        for chunk in [1, 2] {
            let (engine, deeds) = watched(world, dir);
            deeds.fails.store(true, Ordering::Relaxed);
            let (heavy, go) = held_up(&engine, &deeds);
            write(&engine, chunk * CHUNK, &pattern(PAGE, 2), 2);
            in_time(commit_chunk(&engine, chunk));
            go.send(()).unwrap();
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
fn a_light_commit_passes_a_heavy_one_unless_both_are_of_one_chunk() {
    on_runtime(|world, dir| {
        let (engine, deeds) = watched(world, dir);
        let (heavy, go) = held_up(&engine, &deeds);
        let [mut same, other] = [0, 1].map(|chunk| {
            write(&engine, chunk * CHUNK + BLOCK, &pattern(PAGE, 2), 2 + chunk);
            commit_chunk(&engine, chunk)
        });
        in_time(other);
        assert_eq!((&mut same).now_or_never(), None, "it vouches for the heavy one");
        assert_eq!(engine.usage().dirty, LARGE + PAGE);
        go.send(()).unwrap();
        [heavy, same].into_iter().for_each(in_time);
        drop(engine);
        let engine = reopened(world, dir);
        assert_eq!(read(&engine, 0, LARGE as usize), pattern(LARGE, 1));
        for at in [BLOCK, CHUNK + BLOCK] {
            assert_eq!(read(&engine, at, PAGE as usize), pattern(PAGE, 2));
        }
    });
}

/// The answer to a flush that was asked for while another was under way, and before the engine ended.
fn a_waiting_flush(end: impl FnOnce(Arc<Engine>) + Send + 'static) -> Result<(), StoreError> {
    let mut answer = None;
    on_runtime(|world, dir| {
        let (engine, deeds) = watched(world, dir);
        let (first, go) = held_up(&engine, &deeds);
        write(&engine, 0, &pattern(LARGE, 2), 2);
        let second = engine.commit(vec![HashRange::ALL]);
        let inner = Arc::clone(&engine.inner);
        let ended = std::thread::spawn(move || end(engine));
        while !inner.queue.has_ended() {
            std::thread::yield_now();
        }
        drop(inner);
        go.send(()).unwrap();
        let in_time = async { tokio::time::timeout(Duration::from_secs(30), second).await };
        let runtime = tokio::runtime::Handle::current();
        assert_eq!(runtime.block_on(first), Ok(()));
        answer = Some(runtime.block_on(in_time).expect("it is answered"));
        ended.join().unwrap();
    });
    answer.unwrap()
}

/// They were never answered, and kept the directory locked.
#[test]
fn a_flush_that_waits_when_the_engine_is_closed_is_done() {
    assert_eq!(a_waiting_flush(|engine| engine.close(true).unwrap()), Ok(()));
}

#[test]
fn a_flush_that_waits_when_the_engine_is_dropped_is_told_so() {
    let told = a_waiting_flush(drop);
    assert!(matches!(told, Err(StoreError::Stopped(_))), "{told:?}");
}

/// Notes whether memory can change while somebody is told how much of it is dirty.
struct Witness(Arc<Inner>, Mutex<Vec<bool>>);

impl Wake for Witness {
    fn wake(self: Arc<Self>) {
        self.1.lock().push(self.0.state.is_locked());
    }
}

/// An old number that came last held writers back until the next commit.
#[test]
fn how_much_is_dirty_is_told_in_the_order_in_which_it_changes() {
    on_runtime(|world, dir| {
        let engine = open(world, dir);
        let witness = Arc::new(Witness(Arc::clone(&engine.inner), Mutex::default()));
        let waker = Waker::from(Arc::clone(&witness));
        let mut dirty = engine.inner.dirty.subscribe();
        for change in [|engine: &Engine| write(engine, 0, &[1; 4096], 1), commit] {
            dirty.mark_unchanged();
            let mut changed = std::pin::pin!(dirty.changed());
            let polled = changed.as_mut().poll(&mut Context::from_waker(&waker));
            assert!(matches!(polled, Poll::Pending));
            change(&engine);
        }
        assert_eq!(*witness.1.lock(), [true, true]);
    });
}

/// Whoever frees what a dead mount left discards nearly everything that is free, and on a full disk everybody waited for that.
#[test]
fn a_wide_discard_looks_at_one_row_of_each_chunk_that_it_does_not_meet() {
    on_runtime(|world, dir| {
        let (engine, deeds) = watched(world, dir);
        for block in 0..100 {
            write(&engine, block * BLOCK, &pattern(LARGE, 1), block + 1);
        }
        write(&engine, CHUNK, &pattern(PAGE, 1), 101);
        commit(&engine);
        let before = deeds.seen.load(Ordering::Relaxed);
        discard(&engine, CHUNK, 2 * CHUNK, 102);
        commit(&engine);
        let seen = deeds.seen.load(Ordering::Relaxed) - before;
        assert!(seen < 20, "{seen} rows were gone through");
        assert_eq!(read(&engine, CHUNK, 4096), vec![0; 4096]);
        assert_eq!(read(&engine, 99 * BLOCK, 4096), pattern(PAGE, 1));
    });
}

/// The slot had the new bytes and the index the old checksum, on all members at the same moment: the client was told of damage.
#[test]
fn a_page_of_which_a_sector_is_being_written_in_place_is_not_taken_for_damaged() {
    on_runtime(|world, dir| {
        let (engine, deeds) = watched(world, dir);
        write(&engine, 0, &pattern(LARGE, 1), 1);
        commit(&engine);
        write(&engine, 512, &[9; 512], 2);
        // With this the sector goes to its slot at once.
        write(&engine, BLOCK, &pattern(LARGE, 3), 3);
        let before = engine.read(VOLUME, 0, 4096).unwrap();
        let ((tell, told), other) = (mpsc::channel(), Arc::clone(&engine));
        *deeds.write.lock() =
            Some(Box::new(move || tell.send(other.read(VOLUME, 0, 4096)).unwrap()));
        commit(&engine);
        assert_eq!(told.try_recv().unwrap(), Ok(before));
    });
}
