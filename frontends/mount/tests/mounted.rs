//! Two mounts of one in-memory volume, through the real kernel. Without FUSE the tests are skipped
//! with a message.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests use the real machine and print why they are skipped"
)]

use std::{
    collections::BTreeSet,
    fs as os,
    io::{Read, Seek, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use fs::{Config, Fs, Recovery, mkfs};
use lockservice::{Clerk, Locks, testing::LocalLocks};
use mount::{Error, Mount, Options};
use tokio::runtime::Runtime;
use world::{
    World,
    testing::{DEADLINE, block_until, test_world},
};

struct Volume {
    runtime: Runtime,
    world: World,
    disk: MemoryDisk,
    locks: LocalLocks,
}

/// One mount. Dropping it unmounts, by force if necessary, also when a test fails.
struct Mounted<'a> {
    volume: &'a Volume,
    mount: Option<Mount>,
    fs: Arc<Fs>,
    _clerk: Arc<Clerk>,
    dir: tempfile::TempDir,
}

impl Volume {
    fn new() -> Self {
        // Set RUST_LOG=debug to see the log.
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_writer(std::io::stderr)
            .try_init();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let (world, disk, locks) = runtime.block_on(async {
            let world = test_world();
            let disk = MemoryDisk::new();
            let format: Arc<dyn VirtualDisk> = disk.open(Fence(u64::MAX));
            let root = mkfs::Root { uid: 0, gid: 0, mode: 0o755 };
            mkfs::format(&world, &format, root).await.unwrap();
            let locks = LocalLocks::new(world.clone());
            (world, disk, locks)
        });
        Self { runtime, world, disk, locks }
    }

    fn mount(&self) -> Option<Mounted<'_>> {
        self.mount_with_cache(Config::default().cache_bytes)
    }

    fn mount_with_cache(&self, cache_bytes: u64) -> Option<Mounted<'_>> {
        let dir = tempfile::tempdir().unwrap();
        let (fs, clerk, mount) = self.runtime.block_on(async {
            let clerk = self.locks.open("test").await.unwrap();
            let disk: Arc<dyn VirtualDisk> = self.disk.open(Fence(clerk.session().0));
            let config = Config { cache_bytes, patience: DEADLINE, ..Config::default() };
            let fs = Fs::new(self.world.clone(), disk.clone(), clerk.clone() as _, config);
            clerk.attach(fs.clone() as _, Some(Recovery::new(self.world.clone(), disk)));
            fs.start().await.unwrap();
            let mount = mount::serve(
                &self.world,
                fs.clone(),
                dir.path(),
                &Options::default(),
                fuse::ExtraOptions::default(),
                String::new(),
            )
            .await;
            (fs, clerk, mount)
        });
        match mount {
            Ok(mount) => Some(Mounted { volume: self, mount: Some(mount), fs, _clerk: clerk, dir }),
            Err(Error::Fuse(
                error @ (fuse::Error::NoFuse
                | fuse::Error::DeviceDenied(_)
                | fuse::Error::NotPermitted { .. }),
            )) => {
                assert!(std::env::var_os("CI").is_none(), "CI may not skip this: {error}");
                eprintln!("skipped: {error}");
                None
            }
            Err(error) => panic!("{error}"),
        }
    }
}

impl Mounted<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn unmount(&self) -> Result<(), Error> {
        let mount = self.mount.as_ref().unwrap();
        self.volume.runtime.block_on(mount.unmount(DEADLINE, false))
    }
}

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        let _guard = self.volume.runtime.enter();
        if let Some(mount) = self.mount.take() {
            let _ = self.volume.runtime.block_on(mount.unmount(Duration::from_secs(3), true));
        }
    }
}

fn names(path: &Path) -> BTreeSet<String> {
    os::read_dir(path)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

#[test]
fn basic_file_operations() {
    let volume = Volume::new();
    let Some(mount) = volume.mount() else { return };
    let big: Vec<u8> = (0..5_000_000_u32).map(|at| (at % 253) as u8).collect();
    os::write(mount.path("big"), &big).unwrap();
    assert!(os::read(mount.path("big")).unwrap() == big);
    os::create_dir_all(mount.path("a/b/c")).unwrap();
    os::write(mount.path("a/b/c/file"), b"content").unwrap();
    os::rename(mount.path("a/b/c/file"), mount.path("a/moved")).unwrap();
    os::hard_link(mount.path("a/moved"), mount.path("hard")).unwrap();
    std::os::unix::fs::symlink("a/moved", mount.path("link")).unwrap();
    os::remove_file(mount.path("a/moved")).unwrap();
    assert_eq!(os::read(mount.path("hard")).unwrap(), b"content");
    assert_eq!(os::read_link(mount.path("link")).unwrap(), Path::new("a/moved"));
    assert!(os::read(mount.path("link")).is_err());
    assert!(os::remove_dir(mount.path("a/b")).is_err(), "not empty");
    os::remove_dir_all(mount.path("a")).unwrap();
    let mut file = os::OpenOptions::new().append(true).open(mount.path("hard")).unwrap();
    file.write_all(b" and more").unwrap();
    file.sync_all().unwrap();
    file.set_len(10).unwrap();
    assert_eq!(os::read(mount.path("hard")).unwrap(), b"content an");
    drop(file);
    let mut held = os::File::open(mount.path("hard")).unwrap();
    os::remove_file(mount.path("hard")).unwrap();
    let mut still = String::new();
    held.read_to_string(&mut still).unwrap();
    assert_eq!(still, "content an", "an unlinked file is readable while it is open");
    drop(held);
    for at in 0..400 {
        os::write(mount.path(&format!("many-{at}")), at.to_string()).unwrap();
    }
    assert_eq!(names(mount.dir.path()).len(), 402);
    mount.unmount().unwrap();
}

#[test]
fn changes_are_visible_immediately() {
    let volume = Volume::new();
    let (Some(a), Some(b)) = (volume.mount(), volume.mount()) else { return };
    os::write(a.path("file"), b"from a").unwrap();
    assert_eq!(os::read(b.path("file")).unwrap(), b"from a");
    os::write(b.path("file"), b"from b, longer").unwrap();
    assert_eq!(os::metadata(a.path("file")).unwrap().len(), 14);
    assert_eq!(os::read(a.path("file")).unwrap(), b"from b, longer");

    // A cached negative entry, a cached name and a cached listing.
    assert!(os::metadata(a.path("later")).is_err());
    os::write(b.path("later"), b"now").unwrap();
    assert_eq!(os::read(a.path("later")).unwrap(), b"now");
    assert_eq!(names(a.dir.path()), ["file", "later"].map(str::to_owned).into());
    os::rename(b.path("later"), b.path("renamed")).unwrap();
    assert!(os::metadata(a.path("later")).is_err());
    assert_eq!(names(a.dir.path()), ["file", "renamed"].map(str::to_owned).into());
    os::remove_file(a.path("renamed")).unwrap();
    assert!(os::read(b.path("renamed")).is_err());

    // An open file whose pages are cached.
    let mut open = os::File::open(a.path("file")).unwrap();
    let mut seen = String::new();
    open.read_to_string(&mut seen).unwrap();
    os::write(b.path("file"), b"changed underneath").unwrap();
    open.rewind().unwrap();
    seen.clear();
    open.read_to_string(&mut seen).unwrap();
    assert_eq!(seen, "changed underneath");
    drop(open);
    b.unmount().unwrap();
    a.unmount().unwrap();
}

#[test]
fn alternating_writers_stay_coherent() {
    let volume = Volume::new();
    let (Some(a), Some(b)) = (volume.mount(), volume.mount()) else { return };
    os::create_dir(a.path("dir")).unwrap();
    for round in 0..40_u32 {
        let (writer, reader) = if round % 2 == 0 { (&a, &b) } else { (&b, &a) };
        let content = vec![round as u8; 100 + round as usize * 700];
        os::write(writer.path("shared"), &content).unwrap();
        assert!(os::read(reader.path("shared")).unwrap() == content, "round {round}");
        os::write(writer.path(&format!("dir/{round}")), b"x").unwrap();
        assert_eq!(names(&reader.path("dir")).len(), round as usize + 1);
        let mut log =
            os::OpenOptions::new().append(true).create(true).open(writer.path("log")).unwrap();
        writeln!(log, "{round}").unwrap();
    }
    let log = os::read_to_string(a.path("log")).unwrap();
    let expected: String = (0..40).map(|round| format!("{round}\n")).collect();
    assert_eq!(log, expected, "the appends of both mounts are in order");
    b.unmount().unwrap();
    a.unmount().unwrap();
}

#[test]
fn concurrent_creates_in_one_directory() {
    let volume = Volume::new();
    let (Some(a), Some(b)) = (volume.mount(), volume.mount()) else { return };
    os::create_dir(a.path("dir")).unwrap();
    std::thread::scope(|scope| {
        for (owner, mount) in [("a", &a), ("b", &b)] {
            scope.spawn(move || {
                for at in 0..100 {
                    let path = mount.path(&format!("dir/{owner}-{at}"));
                    os::write(&path, format!("{owner} {at}")).unwrap();
                    os::read_dir(mount.path("dir")).unwrap().for_each(|entry| drop(entry.unwrap()));
                    if at % 10 == 9 {
                        os::remove_file(path).unwrap();
                    }
                }
            });
        }
    });
    for mount in [&a, &b] {
        assert_eq!(names(&mount.path("dir")).len(), 180);
        for owner in ["a", "b"] {
            assert_eq!(
                os::read_to_string(mount.path(&format!("dir/{owner}-42"))).unwrap(),
                format!("{owner} 42")
            );
        }
    }
    b.unmount().unwrap();
    a.unmount().unwrap();
}

#[test]
fn cached_stats_and_durable_unmount() {
    let volume = Volume::new();
    let Some(mount) = volume.mount() else { return };
    os::write(mount.path("file"), b"content").unwrap();
    os::read(mount.path("file")).unwrap();
    os::metadata(mount.path("file")).unwrap();
    let before = mount.fs.stats().operations;
    for _ in 0..200 {
        os::metadata(mount.path("file")).unwrap();
    }
    assert!(mount.fs.stats().operations < before + 10);

    let held = os::File::open(mount.path("file")).unwrap();
    let refused = mount.unmount().unwrap_err();
    assert!(matches!(refused, Error::Fuse(fuse::Error::Busy(_))), "{refused}");
    os::write(mount.path("other"), b"still works").unwrap();
    drop(held);
    mount.unmount().unwrap();
    drop(mount);
    volume.disk.crash_to_flushed();
    let Some(mount) = volume.mount() else { return };
    assert_eq!(os::read(mount.path("file")).unwrap(), b"content");
    assert_eq!(os::read(mount.path("other")).unwrap(), b"still works");
}

#[test]
fn linux_6_18_evicts_unused_inodes_beyond_their_share() {
    const FILES: u64 = 3000;
    let release = os::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    if fuse::KernelVersion::parse(&release) < Some(fuse::KernelVersion(6, 18)) {
        assert!(std::env::var_os("CI").is_none(), "this test needs Linux 6.18");
        return eprintln!("skipped: this kernel cannot evict inodes on request");
    }
    let volume = Volume::new();
    let Some(mount) = volume.mount_with_cache(1 << 20) else { return };
    let mut open = os::File::create_new(mount.path("open")).unwrap();
    for number in 0..FILES {
        os::File::create_new(mount.path(&number.to_string())).unwrap();
    }
    let known = || mount.mount.as_ref().unwrap().stats().known;
    block_until("the kernel forgets a third of the inodes", || known() < FILES / 3 * 2);
    open.write_all(b"still open").unwrap();
    assert_eq!(os::read(mount.path("open")).unwrap(), b"still open");
    assert!((0..FILES).all(|number| mount.path(&number.to_string()).exists()));
}

#[test]
fn as_root_stored_system_attribute_follows_the_rights_of_its_file() {
    let volume = Volume::new();
    let Some(mount) = volume.mount() else { return };
    volume.runtime.block_on(async {
        let owner = fs::Caller { uid: 7, gid: 70, umask: 0 };
        let file = mount.fs.create(fs::InodeNo::ROOT, b"file", 0o460, owner).await.unwrap();
        mount
            .fs
            .setxattr(file.attributes.ino, b"system.old", b"x", fs::XattrMode::Set, owner)
            .await
            .unwrap();
    });
    for (uid, gid, call, expected) in [
        (8, 80, "get", "Permission denied"),
        (8, 70, "get", "b'x'"),
        (8, 70, "remove", "not permitted"),
        (7, 80, "remove", "None"),
        (7, 80, "get", "not supported"),
    ] {
        let script = format!(
            "import os; os.setgid({gid}); os.setuid({uid}); print(os.{call}xattr({:?}, 'system.old'))",
            mount.path("file")
        );
        let output = std::process::Command::new("python3").args(["-c", &script]).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(said.contains(expected), "{script}: {said}");
    }
}
