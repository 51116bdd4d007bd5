//! An input changes after the job was planned. The job reads the planned bytes, or fails.

use std::sync::{Arc, atomic::Ordering};

use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use bytes::Bytes;
use fs::{Caller, Fs, InodeNo, Recovery, SetAttributes, mkfs, path};
use lockservice::{Clerk, Locks as _, testing::LocalLocks};
use mapreduce::{Cluster, Error, JobSpec, User, Watch};
use world::{World, testing::virtual_time};

use super::{
    harness::{self, Workers, until},
    memory::{FaultyFiles, MemoryFiles},
};

const INPUT: &str = "/in/file";
const LINES: usize = 10_000;
const SIZE: u64 = 4 * LINES as u64;
const OWNER: Caller = Caller { uid: 0, gid: 0, umask: 0 };

fn lines(word: &str, count: usize) -> Bytes {
    format!("{word}\n").repeat(count).into()
}

fn spec() -> JobSpec {
    JobSpec { reduces: 1, split_bytes: SIZE / 3, ..harness::spec("/out") }
}

/// Whether the job has counted the planned lines, or has failed with `reason` if there is one.
fn is_expected(output: &Result<Vec<u8>, Error>, reason: Option<&str>) -> bool {
    match (output, reason) {
        (Ok(part), None) => *part == format!("old\t{LINES}\n").into_bytes(),
        (Err(Error::Input { path, reason }), Some(text)) => path == INPUT && reason.contains(text),
        _ => false,
    }
}

struct Volume {
    world: World,
    disk: MemoryDisk,
    locks: LocalLocks,
}

impl Volume {
    async fn new(world: &World) -> Self {
        let disk = MemoryDisk::new();
        let format: Arc<dyn VirtualDisk> = disk.open(Fence(u64::MAX));
        mkfs::format(world, &format, mkfs::Root { uid: 0, gid: 0, mode: 0o777 }).await.unwrap();
        Self { world: world.clone(), disk, locks: LocalLocks::new(world.clone()) }
    }

    async fn mount(&self) -> (Arc<Fs>, Arc<Clerk>) {
        let clerk = self.locks.open("test").await.unwrap();
        let disk: Arc<dyn VirtualDisk> = self.disk.open(Fence(clerk.session().0));
        let fs = Fs::new(self.world.clone(), disk.clone(), clerk.clone(), fs::Config::default());
        clerk.attach(fs.clone(), Some(Recovery::new(self.world.clone(), disk)));
        fs.start().await.unwrap();
        (fs, clerk)
    }
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Append,
    Chmod,
    Rename,
    Truncate,
    OverwriteAt(u64),
    RewriteLonger,
    Remove,
    RemoveWhileOpen,
    /// Another file gets the inode number, and the same bytes.
    ReuseNumber,
}

impl Change {
    async fn apply(self, volume: &Volume, (fs, clerk): &(Arc<Fs>, Arc<Clerk>), ino: InodeNo) {
        let set = async |change| fs.setattr(ino, change).await.map(drop);
        match self {
            Self::Append => fs.write(ino, SIZE, lines("new", 5)).await,
            Self::Chmod => set(SetAttributes { mode: Some(0o444), ..Default::default() }).await,
            Self::Rename => path::rename(fs, INPUT, "/moved").await,
            Self::Truncate => set(SetAttributes { size: Some(8), ..Default::default() }).await,
            Self::OverwriteAt(offset) => fs.write(ino, offset, lines("new", 1)).await,
            Self::RewriteLonger => {
                path::write_file(fs, INPUT, lines("new", 2 * LINES), OWNER).await.map(drop)
            }
            Self::Remove => path::remove_all(fs, INPUT).await,
            Self::RemoveWhileOpen => {
                fs.open(ino, false).await.unwrap();
                path::remove_all(fs, INPUT).await
            }
            Self::ReuseNumber => {
                path::remove_all(fs, INPUT).await.unwrap();
                fs.close().await.unwrap();
                clerk.close().await.unwrap();
                let (next, _clerk) = volume.mount().await;
                assert_eq!(next.free_orphans(&[ino]).await, Ok(Vec::new()));
                for number in 0..10 {
                    let other = format!("/other-{number}");
                    if path::write_file(&next, &other, lines("old", LINES), OWNER).await == Ok(ino)
                    {
                        return;
                    }
                }
                panic!("the number was not reused");
            }
        }
        .unwrap();
    }
}

/// Runs a job on a volume. Another mount makes `change` before the first map.
async fn run_on_volume(spec: JobSpec, change: Change) -> Result<Vec<u8>, Error> {
    let mut workers = Workers::new();
    let volume = Volume::new(&workers.world).await;
    let writer = volume.mount().await;
    path::make_directories(&writer.0, "/in", OWNER).await.unwrap();
    let ino = path::write_file(&writer.0, INPUT, lines("old", LINES), OWNER).await.unwrap();
    let (fs, _clerk) = volume.mount().await;
    workers.add(fs.clone(), 64 << 20).await;

    let cluster = Cluster { files: fs.clone(), peers: workers.peers.clone(), ballots: None };
    let places = workers.places();
    let watch = Watch::default();
    let mut planned = watch.crew.subscribe();
    let job = mapreduce::run(&workers.world, &cluster, &places, harness::submission(spec), &watch);
    let mut job = Box::pin(job);
    tokio::select! {
        biased;
        _ = planned.changed() => {}
        ended = &mut job => panic!("the job ended early: {:?}", ended.err()),
    }
    // Virtual time must move for the change to get another ctime.
    let written = path::stat(&writer.0, INPUT).await.unwrap().ctime;
    until(&workers.world, || workers.world.clock.wall() > written).await;
    change.apply(&volume, &writer, ino).await;
    job.await?;
    Ok(path::read_file(&fs, "/out/part-00000").await.unwrap())
}

#[virtual_time(threads)]
#[test]
async fn job_on_a_volume_reads_the_planned_bytes_or_fails() {
    let mut wrong = Vec::new();
    for (change, reason) in [
        (Change::Append, None),
        (Change::Chmod, None),
        (Change::Rename, None),
        (Change::Truncate, Some("truncated")),
        (Change::OverwriteAt(0), Some("rewritten")),
        (Change::OverwriteAt(SIZE / 2), Some("rewritten")),
        (Change::OverwriteAt(SIZE - 4), Some("rewritten")),
        (Change::RewriteLonger, Some("rewritten")),
        (Change::Remove, Some("removed")),
        (Change::RemoveWhileOpen, Some("removed")),
        (Change::ReuseNumber, Some("removed")),
    ] {
        for (kind, spec) in [
            ("as root", spec()),
            ("as a user", JobSpec { user: User { uid: 7, ..User::default() }, ..spec() }),
            ("by lines", spec().with_lines_per_map(4000.try_into().unwrap())),
        ] {
            let output = run_on_volume(spec, change).await;
            if !is_expected(&output, reason) {
                wrong.push(format!("{change:?} {kind}: {:?}", output.map(String::from_utf8)));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[virtual_time(threads)]
#[test]
async fn change_during_a_read_is_noticed_without_a_volume() {
    for (content, reason) in [
        (lines("old", LINES + 1), None),
        (lines("old", LINES - 1), Some("truncated")),
        (lines("new", LINES), Some("rewritten")),
    ] {
        let files = Arc::new(MemoryFiles::new());
        files.put(INPUT, &lines("old", LINES));
        let waiting = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
        let mut workers = Workers::new();
        workers.add(waiting.clone(), 64 << 20).await;
        let change = async {
            until(&workers.world, || waiting.reads.load(Ordering::SeqCst) > 0).await;
            files.put(INPUT, &content);
            waiting.gate.add_permits(1000);
        };
        let (done, ()) = tokio::join!(workers.run(&files, spec()), change);
        let output = done.map(|_| files.get("/out/part-00000").unwrap());
        assert!(is_expected(&output, reason), "{reason:?}: {:?}", output.map(String::from_utf8));
    }
}
