//! A right that was taken away does not come back through a snapshot.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{Fence, VirtualDisk, testing::MemoryDisk};
use fs::{
    Caller, Error, FilePath, Fs, Handle, Links, OpenedSnapshot, SetAttributes, SnapshotSource,
    View, path,
    permissions::{READ, User},
};
use lockservice::{Locks as _, Mode, Reports, Service as _, Span, testing::LocalLocks};
use world::{
    Time,
    testing::{simulate, virtual_time},
};

use crate::{
    common::{ME, Mount, Volume},
    follow::stop_writers,
};

/// One disk as the snapshots `named` and `hourly`.
struct Both(Arc<dyn VirtualDisk>);

#[async_trait]
impl SnapshotSource for Both {
    async fn list(&self) -> Result<Vec<(u32, String)>, Error> {
        Ok(vec![(1, "named".to_owned()), (2, "hourly".to_owned())])
    }

    async fn open(&self, id: u32) -> Result<OpenedSnapshot, Error> {
        Ok(OpenedSnapshot { disk: Arc::clone(&self.0), is_automatic: id == 2 })
    }
}

/// The owner, a member of the group, and a stranger.
fn users() -> [User; 3] {
    [(ME.uid, ME.gid), (2000, ME.gid), (3000, 3000)].map(|(uid, gid)| User {
        uid,
        gid,
        ..User::default()
    })
}

/// Runs commands such as `mv a b`, which are separated by semicolons.
async fn run(fs: &Fs, script: &str) {
    for command in script.split("; ").filter(|it| !it.is_empty()) {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["mkdir", path] => drop(path::make_directories(fs, path, ME).await.unwrap()),
            ["write", path] => drop(path::write_file(fs, path, "x".into(), ME).await.unwrap()),
            ["rm", path] => path::remove_all(fs, path).await.unwrap(),
            ["mv", from, to] => path::rename(fs, from, to).await.unwrap(),
            ["chmod", mode, path] => {
                let mode = Some(u32::from_str_radix(mode, 8).unwrap());
                let set = SetAttributes { mode, ..SetAttributes::default() };
                fs.setattr(path::resolve(fs, path).await.unwrap(), set).await.unwrap();
            }
            _ => panic!("{command}"),
        }
    }
}

/// A mount that shows snapshots of the volume as it is now.
async fn reader(volume: &Volume) -> Mount {
    stop_writers(volume).await;
    let mount = volume.mount().await;
    mount.fs.show_snapshots(Arc::new(Both(volume.disk.copy().open(Fence(u64::MAX)))));
    mount
}

async fn find(fs: &Fs, user: &User, path: &str) -> Result<Handle, Error> {
    View::new(fs, user).find(&FilePath::parse(path.as_bytes()).unwrap(), Links::Never).await
}

#[virtual_time]
#[test]
async fn reader_needs_the_present_rights() {
    // Who may read the file, of the owner, the group and others, in a named and an hourly snapshot.
    let table = [
        ("", "ogx", "ogx"),
        ("write a/b/f", "ogx", "ogx"),
        ("chmod 600 a/b/f", "o", "o"),
        ("chmod 640 a/b/f", "og", "og"),
        ("chmod 000 a/b/f", "o", "o"),
        ("chmod 700 a/b", "o", "o"),
        ("chmod 750 a", "og", "og"),
        ("mv a/b/f a/b/g", "ogx", "ogx"),
        ("mv a/b/f a/b/g; chmod 600 a/b/g; write a/b/f", "o", "o"),
        ("mv a/b/f private/f", "ogx", "og"),
        ("mv a/b moved", "ogx", "ogx"),
        ("mv a/b private/b", "o", "o"),
        ("rm a/b/f", "ogx", "og"),
        ("rm a/b/f; chmod 1777 a/b", "ogx", "o"),
        ("rm a/b/f; chmod 700 a/b", "o", "o"),
        ("rm a/b/f; write a/b/f", "ogx", "ogx"),
        ("rm a/b/f; write a/b/f; chmod 600 a/b/f", "o", "o"),
        ("rm a/b/f; mkdir a/b/f", "ogx", "og"),
        ("rm a/b", "ogx", "o"),
        ("rm a/b; chmod 775 a", "ogx", "og"),
        ("rm a; mkdir a/b; write a/b/f", "ogx", "ogx"),
        ("rm a; mkdir a/b; write a/b/f; chmod 750 a/b", "og", "og"),
    ];
    for (change, named, hourly) in table {
        let volume = Volume::new().await;
        let writer = volume.mount().await;
        run(&writer.fs, "mkdir a/b; chmod 775 a/b; write a/b/f; mkdir private; chmod 700 private")
            .await;
        let mount = reader(&volume).await;
        for (snapshot, expected) in [("named", named), ("hourly", hourly)] {
            let path = format!(".snapshots/{snapshot}/a/b/f");
            // As with a name that the kernel has cached, no directory is checked on the way.
            let cached = find(&mount.fs, &User::default(), &path).await.unwrap();
            if snapshot == "named" {
                run(&writer.fs, change).await;
            }
            let mut readers = [String::new(), String::new()];
            for (user, letter) in users().iter().zip(['o', 'g', 'x']) {
                let walked =
                    async { find(&mount.fs, user, &path).await?.require(user, READ).await };
                let results = [cached.require(user, READ).await, walked.await];
                for (result, readers) in results.into_iter().zip(&mut readers) {
                    assert!(matches!(result, Ok(()) | Err(Error::Denied)), "{change}: {result:?}");
                    readers.extend(result.is_ok().then_some(letter));
                }
            }
            assert_eq!(readers, [expected; 2], "{snapshot} after {change:?}");
        }
    }
}

#[virtual_time]
#[test]
async fn closed_directory_shows_only_a_users_own_files() {
    let volume = Volume::new().await;
    let writer = volume.mount().await;
    let [_, _, stranger] = &users();
    run(&writer.fs, "mkdir a/b; write a/b/f").await;
    let caller = Caller { uid: stranger.uid, ..ME };
    path::write_file(&writer.fs, "a/b/own", "x".into(), caller).await.unwrap();
    let mount = reader(&volume).await;
    run(&writer.fs, "chmod 700 a").await;
    let read = async |name: &str| {
        let found = find(&mount.fs, stranger, &format!(".snapshots/hourly/{name}")).await?;
        found.require(stranger, READ).await
    };
    for name in ["a", "a/b", "a/b/f", "a/b/absent"] {
        assert_eq!(read(name).await, Err(Error::Denied), "{name}");
    }
    assert_eq!(read("a/b/own").await, Ok(()));
}

#[virtual_time]
#[test]
async fn check_takes_locks_in_batches() {
    for is_writer_mounted in [false, true] {
        let volume = Volume::new().await;
        let writer = volume.mount().await;
        let [_, _, stranger] = &users();
        run(&writer.fs, "mkdir a").await;
        for number in 0..1000 {
            run(&writer.fs, &format!("write a/{number}")).await;
        }
        let mount = reader(&volume).await;
        if !is_writer_mounted {
            writer.fs.close().await.unwrap();
        }
        let before = mount.clerk.messages();
        for number in (0..1000).map(|it| it * 337 % 1000) {
            let file = find(&mount.fs, stranger, &format!(".snapshots/named/a/{number}")).await;
            file.unwrap().require(stranger, READ).await.unwrap();
        }
        let messages = mount.clerk.messages() - before;
        assert!(messages < 100, "{messages} requests, {is_writer_mounted}");
    }
}

#[test]
fn check_ends_no_session() {
    const LEASE: Duration = Duration::from_secs(10);
    for (path, seconds) in ["a", "a/f"].into_iter().flat_map(|it| [0, 4, 8, 30].map(|s| (it, s))) {
        simulate(|world| async move {
            let mut volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
            volume.locks = LocalLocks::with_lease(world.clone(), LEASE);
            let writer = volume.mount().await;
            run(&writer.fs, "mkdir a; write a/f").await;
            let lock = Span::one(path::resolve(&writer.fs, path).await.unwrap().lock());
            writer.fs.close().await.unwrap();
            let mount = reader(&volume).await;
            let silent = volume.locks.open("silent").await.unwrap();
            silent.outlast_outages(10 * LEASE);
            drop(silent.acquire(lock, lock, Mode::Exclusive).await.unwrap());
            world.clock.sleep(Duration::from_secs(1)).await;
            silent.abandon();
            world.clock.sleep(Duration::from_secs(seconds)).await;
            let read = async |user: &User| {
                find(&mount.fs, user, ".snapshots/named/a/f").await?.require(user, READ).await
            };
            let [owner, _, stranger] = &users();
            assert_eq!(read(stranger).await, Err(Error::SilentHolder), "{path} {seconds}");
            assert_eq!([read(owner).await, read(&User::default()).await], [Ok(()), Ok(())]);
            world.clock.sleep(2 * LEASE).await;
            let sessions = volume.locks.server().list_sessions(Reports::Fresh, Time::NEVER).await;
            let is_kept =
                sessions.unwrap().iter().any(|it| it.session == silent.session() && it.live);
            assert!(is_kept, "{path} {seconds}");
        });
    }
}
