//! Tests against the real kernel, with a small in-memory file system. Without FUSE they are skipped
//! with a message.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests use the real machine and print why they are skipped"
)]

mod tiny;

use std::{
    fs,
    io::{Read, Write},
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering, mpsc},
    time::Duration,
};

use fuse::{Ended, Error, Ino, Invalidation, Options, Session, SizeHint, StaleName, serve};
use tiny::Tiny;
use world::{
    World,
    testing::{DEADLINE, block_until},
};

/// A mounted [`Tiny`]. Dropping it unmounts, by abort if necessary, also when a test fails.
struct Mount {
    tiny: Arc<Tiny>,
    session: Option<Session>,
    dir: tempfile::TempDir,
    runtime: tokio::runtime::Runtime,
}

impl Mount {
    fn new() -> Option<Self> {
        Self::with(&Options::default())
    }

    fn with(options: &Options) -> Option<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let dir = tempfile::tempdir().unwrap();
        let tiny = Arc::new(Tiny::new());
        let served = runtime.block_on(async {
            let world = World::real();
            serve(&world, tiny.clone(), dir.path(), options, fuse::ExtraOptions::default()).await
        });
        match served {
            Ok(session) => Some(Self { tiny, session: Some(session), dir, runtime }),
            Err(error @ (Error::NoFuse | Error::DeviceDenied(_) | Error::NotPermitted { .. })) => {
                assert!(std::env::var_os("CI").is_none(), "CI may not skip this: {error}");
                eprintln!("skipped: {error}");
                None
            }
            Err(error) => panic!("{error}"),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn session(&self) -> &Session {
        self.session.as_ref().unwrap()
    }

    fn invalidate_name(&self, name: &str, expire_only: bool) {
        let names = vec![StaleName { name: name.as_bytes().into(), expire_only }];
        let notifier = self.session().notifier();
        let invalidated = notifier.invalidate_names(Ino::ROOT, names, world::Time::NEVER);
        self.runtime.block_on(invalidated).unwrap();
    }

    fn unmount(&self) -> Result<(), Error> {
        self.runtime.block_on(self.session().unmount(DEADLINE))
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let Some(session) = self.session.take() else { return };
        self.tiny.gate.close();
        if self.runtime.block_on(session.force_unmount(Duration::from_secs(2))).is_err() {
            let _ = session.abort();
        }
        let _guard = self.runtime.enter();
        drop(session);
        // A session leaves an aborted mount in place, which would also keep the directory.
        if is_mounted(self.dir.path()) {
            let _ = fuse::unmount(self.dir.path(), true);
        }
    }
}

fn all_pages() -> Invalidation {
    Invalidation::pages(0, u64::MAX)
}

fn is_mounted(path: &Path) -> bool {
    fuse::mounted(path).unwrap().is_some()
}

#[test]
fn many_threads_serve_and_unmount() {
    let Some(mount) = Mount::with(&Options { threads: 16, ..Options::default() }) else { return };
    std::thread::scope(|scope| {
        for byte in 0..8 {
            let path = mount.path(&byte.to_string());
            scope.spawn(move || {
                let content = vec![byte; 1 << 20];
                fs::write(&path, &content).unwrap();
                assert!(fs::read(&path).unwrap() == content);
            });
        }
    });
    mount.unmount().unwrap();
}

#[test]
fn basic_operations_and_clean_unmount() {
    let Some(mount) = Mount::new() else { return };
    let shown = fuse::mounted(mount.dir.path()).unwrap().unwrap();
    assert_eq!((shown.source.as_str(), shown.kind.as_str()), ("plumeria", "fuse.plumeria"));
    let big: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    fs::write(mount.path("big"), &big).unwrap();
    assert_eq!(fs::read(mount.path("big")).unwrap(), big);
    fs::create_dir(mount.path("dir")).unwrap();
    fs::write(mount.path("dir/inner"), b"inner").unwrap();
    fs::rename(mount.path("dir/inner"), mount.path("outer")).unwrap();
    assert_eq!(fs::read(mount.path("outer")).unwrap(), b"inner");
    std::os::unix::fs::symlink("outer", mount.path("link")).unwrap();
    assert_eq!(fs::read(mount.path("link")).unwrap(), b"inner");
    fs::hard_link(mount.path("outer"), mount.path("hard")).unwrap();
    fs::remove_file(mount.path("outer")).unwrap();
    fs::OpenOptions::new().write(true).open(mount.path("hard")).unwrap().set_len(2).unwrap();
    assert_eq!(fs::read(mount.path("hard")).unwrap(), b"in");
    assert_eq!(fs::metadata(mount.path("none")).unwrap_err().kind(), std::io::ErrorKind::NotFound);
    mount.unmount().unwrap();
    assert!(!is_mounted(mount.dir.path()));
    assert_eq!(mount.runtime.block_on(mount.session().ended()), Ended::Unmounted);
}

#[test]
fn lists_large_directory() {
    let Some(mount) = Mount::new() else { return };
    for at in 0..1500 {
        mount.tiny.put(&format!("name-{at:05}"), b"x");
    }
    for omit in [false, true] {
        mount.tiny.omit_attributes.store(omit, Ordering::SeqCst);
        mount
            .runtime
            .block_on(mount.session().notifier().invalidate(Ino::ROOT, all_pages(), DEADLINE))
            .unwrap();
        let mut names: Vec<_> = fs::read_dir(mount.dir.path())
            .unwrap()
            .map(|entry| {
                let entry = entry.unwrap();
                assert_eq!(entry.metadata().unwrap().len(), 1);
                entry.file_name().into_string().unwrap()
            })
            .collect();
        names.sort();
        assert_eq!(names.len(), 1500, "omit: {omit}");
        assert_eq!(names[1499], "name-01499");
    }
}

#[test]
fn pending_operation_blocks_no_others() {
    let Some(mount) = Mount::new() else { return };
    let ino = mount.tiny.put("waits", b"slow data");
    mount.tiny.put("other", b"other data");
    std::thread::scope(|scope| {
        let path = mount.path("waits");
        // More readers than event-loop threads.
        let readers: Vec<_> = (0..4)
            .map(|_| {
                let path = path.clone();
                scope.spawn(move || fs::read(path).unwrap())
            })
            .collect();
        block_until("a request waits", || mount.session().waited() > 0);
        assert_eq!(fs::read(mount.path("other")).unwrap(), b"other data");
        // The pending read has the page locked, so the invalidation times out.
        let notifier = mount.session().notifier();
        let stuck = mount.runtime.block_on(notifier.invalidate(
            ino,
            all_pages(),
            Duration::from_millis(100),
        ));
        assert!(stuck.is_err());
        // Names can still be invalidated.
        mount.invalidate_name("other", true);
        mount.tiny.gate.add_permits(1000);
        for reader in readers {
            assert_eq!(reader.join().unwrap(), b"slow data");
        }
        mount.runtime.block_on(notifier.invalidate(ino, all_pages(), DEADLINE)).unwrap();
    });
    mount.unmount().unwrap();
}

#[test]
fn blocked_invalidations_do_not_block_attributes() {
    let Some(mount) = Mount::new() else { return };
    let (ino, notifier) = (mount.tiny.put("waits", b"slow data"), mount.session().notifier());
    std::thread::scope(|scope| {
        let path = mount.path("waits");
        let reader = scope.spawn(move || fs::read(path).unwrap());
        block_until("a request waits", || mount.session().waited() > 0);
        let invalidate =
            |what, limit| mount.runtime.block_on(notifier.invalidate(ino, what, limit));
        // These occupy all threads, and the last one stays queued.
        let are_blocked =
            (0..6).all(|_| invalidate(all_pages(), Duration::from_millis(50)).is_err());
        let attributes = invalidate(Invalidation::attributes(), DEADLINE);
        mount.tiny.gate.add_permits(1000);
        assert_eq!(reader.join().unwrap(), b"slow data");
        assert!(are_blocked && attributes.is_ok(), "{attributes:?}");
    });
    mount.unmount().unwrap();
}

#[test]
fn kernel_caches_until_invalidated() {
    let Some(mount) = Mount::new() else { return };
    let ino = mount.tiny.put("file", b"first");
    assert_eq!(fs::read(mount.path("file")).unwrap(), b"first");
    let reads = mount.tiny.reads.load(Ordering::SeqCst);
    mount.tiny.put("file", b"other");
    assert_eq!(fs::read(mount.path("file")).unwrap(), b"first", "served from the page cache");
    assert_eq!(mount.tiny.reads.load(Ordering::SeqCst), reads, "no READ was sent");
    let notifier = mount.session().notifier();
    mount.runtime.block_on(notifier.invalidate(ino, all_pages(), DEADLINE)).unwrap();
    assert_eq!(fs::read(mount.path("file")).unwrap(), b"other");

    mount.tiny.put("file", b"longer than before");
    mount.runtime.block_on(notifier.invalidate(ino, Invalidation::attributes(), DEADLINE)).unwrap();
    assert_eq!(fs::metadata(mount.path("file")).unwrap().len(), 18);

    assert!(fs::metadata(mount.path("absent")).is_err());
    mount.tiny.put("absent", b"now here");
    assert!(fs::metadata(mount.path("absent")).is_err(), "the negative entry is cached");
    mount.invalidate_name("absent", true);
    assert_eq!(fs::read(mount.path("absent")).unwrap(), b"now here");
    mount.tiny.remove("absent");
    assert!(fs::metadata(mount.path("absent")).is_ok());
    mount.invalidate_name("absent", false);
    assert!(fs::metadata(mount.path("absent")).is_err());
    // A stat of a cached file sends no lookup.
    fs::metadata(mount.path("file")).unwrap();
    let lookups = mount.tiny.lookups.load(Ordering::SeqCst);
    for _ in 0..100 {
        fs::metadata(mount.path("file")).unwrap();
    }
    assert_eq!(mount.tiny.lookups.load(Ordering::SeqCst), lookups);
}

#[test]
fn size_hint_prevents_false_eof() {
    use std::os::unix::fs::FileExt;
    let Some(mount) = Mount::new() else { return };
    let ino = mount.tiny.put("file", &[1; 10]);
    let file = fs::File::open(mount.path("file")).unwrap();
    let mut buffer = [0; 100];
    assert_eq!(file.read_at(&mut buffer, 0).unwrap(), 10);
    mount.tiny.put("file", &[2; 9000]);
    let notifier = mount.session().notifier();
    let invalidate =
        |stale| mount.runtime.block_on(notifier.invalidate(ino, stale, DEADLINE)).unwrap();
    let send_size = |bytes, free_page| {
        mount.runtime.block_on(notifier.send_size_hint(
            ino,
            SizeHint { bytes, free_page },
            DEADLINE,
        ));
    };
    invalidate(all_pages());
    mount.tiny.slow_getattr.store(true, Ordering::SeqCst);
    std::thread::scope(|scope| {
        // The read sends a GETATTR first.
        let reader = scope.spawn(|| {
            let mut buffer = [0; 100];
            (file.read_at(&mut buffer, 8950).unwrap(), buffer)
        });
        block_until("a request waits", || mount.session().waited() > 0);
        send_size(9000, 8192);
        invalidate(all_pages());
        mount.tiny.gate.add_permits(1000);
        let (length, buffer) = reader.join().unwrap();
        // Without the hint, the kernel would discard the reply and keep its old size of 10 bytes.
        assert_eq!((length, &buffer[..50]), (50, &[2; 50][..]));
    });
    mount.tiny.slow_getattr.store(false, Ordering::SeqCst);
    mount.tiny.put("file", &[3; 20]);
    send_size(20, 0);
    invalidate(all_pages());
    assert_eq!(fs::read(mount.path("file")).unwrap(), [3; 20], "a size hint is only a lower bound");
    drop(file);
    mount.unmount().unwrap();
}

#[test]
fn real_time_panic_or_timeout_fails_one_request() {
    let options = Options { answer_within: Duration::from_millis(200), ..Options::default() };
    let Some(mount) = Mount::with(&options) else { return };
    for _ in 0..5 {
        assert_eq!(fs::metadata(mount.path("panic")).unwrap_err().raw_os_error(), Some(5));
    }
    let mut file = fs::File::create(mount.path("file")).unwrap();
    let (sender, written) = mpsc::channel();
    let writer = std::thread::spawn(move || sender.send(file.write(b"never answered")).unwrap());
    let written = written.recv_timeout(DEADLINE).expect("the write ends without an answer");
    assert_eq!(written.unwrap_err().raw_os_error(), Some(5));
    writer.join().unwrap();
    fs::write(mount.path("still"), b"alive").unwrap();
    assert_eq!(fs::read(mount.path("still")).unwrap(), b"alive");
}

#[test]
fn real_time_late_result_releases_its_resources() {
    let options = Options { answer_within: Duration::from_millis(100), ..Options::default() };
    let Some(mount) = Mount::with(&options) else { return };
    mount.tiny.put("cached", b"");
    mount.tiny.put("uncached", b"");
    fs::metadata(mount.path("cached")).unwrap();
    mount.tiny.slow_open.store(true, Ordering::SeqCst);
    for name in ["cached", "uncached"] {
        assert_eq!(fs::File::open(mount.path(name)).unwrap_err().raw_os_error(), Some(5));
    }
    mount.tiny.gate.add_permits(2);
    // Unmounting waits for the operations that still run.
    mount.unmount().unwrap();
    assert_eq!(mount.tiny.releases.load(Ordering::SeqCst), 1);
    assert_eq!(mount.tiny.forgets.load(Ordering::SeqCst), 1);
}

#[test]
fn real_time_write_back_progress_defers_timeout() {
    let options = Options { answer_within: Duration::from_millis(50), ..Options::default() };
    let Some(mount) = Mount::with(&options) else { return };
    mount.tiny.put("file", b"");
    mount.tiny.progressing.store(true, Ordering::SeqCst);
    mount.tiny.slow_open.store(true, Ordering::SeqCst);
    let path = mount.path("file");
    std::thread::scope(|scope| {
        let opening = scope.spawn(|| fs::File::open(path));
        std::thread::sleep(6 * options.answer_within);
        mount.tiny.gate.add_permits(2);
        opening.join().unwrap().unwrap();
    });
}

#[test]
fn busy_mount_stays_usable() {
    let Some(mount) = Mount::new() else { return };
    mount.tiny.put("file", b"content");
    let mut held = fs::File::open(mount.path("file")).unwrap();
    let refused = mount.unmount().unwrap_err();
    assert!(matches!(refused, Error::Busy(_)), "{refused}");
    assert!(is_mounted(mount.dir.path()));
    let mut content = String::new();
    held.read_to_string(&mut content).unwrap();
    assert_eq!(content, "content");
    let ino = Ino(2);
    mount
        .runtime
        .block_on(mount.session().notifier().invalidate(ino, all_pages(), DEADLINE))
        .unwrap();
    let again = mount.runtime.block_on(async {
        let world = World::real();
        serve(
            &world,
            mount.tiny.clone(),
            mount.dir.path(),
            &Options::default(),
            fuse::ExtraOptions::default(),
        )
        .await
        .map(|_| ())
    });
    assert!(matches!(again, Err(Error::AlreadyMounted { .. })));
    drop(held);
    mount.unmount().unwrap();
    mount.unmount().unwrap();
}

#[test]
fn abort_fails_callers_and_kills_mount() {
    let Some(mount) = Mount::new() else { return };
    mount.tiny.put("waits", b"slow data");
    std::thread::scope(|scope| {
        let path = mount.path("waits");
        let reader = scope.spawn(move || fs::read(path));
        block_until("a request waits", || mount.session().waited() > 0);
        let aborted = fuse::abort(mount.dir.path());
        if aborted.is_err() {
            mount.tiny.gate.close();
        }
        aborted.unwrap();
        assert!(reader.join().unwrap().is_err());
    });
    let again = mount.runtime.block_on(async {
        let world = World::real();
        let deadline = world.clock.now() + DEADLINE;
        loop {
            let path = mount.dir.path();
            let again = serve(
                &world,
                mount.tiny.clone(),
                path,
                &Options::default(),
                fuse::ExtraOptions::default(),
            )
            .await
            .map(drop);
            // The event loop notices the abort slightly later than the callers.
            if !matches!(again, Err(Error::AlreadyMounted { .. })) || world.clock.now() > deadline {
                return again;
            }
            world.clock.sleep(Duration::from_millis(10)).await;
        }
    });
    assert!(matches!(again, Err(Error::Dead(_) | Error::Missing(_)) | Ok(())), "{:?}", again.err());
}
