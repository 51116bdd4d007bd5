//! Cache coherence: each mount sees the completed changes of the other, and uncontended work sends
//! no lock messages.

use std::sync::Arc;

use crate::common::{ME, ROOT, RecordingKernel, Volume, close, patient_config, two};
use bytes::Bytes;
use fs::{Config, Node, RenameMode, SetAttributes, XattrMode};
use lockservice::{Locks, Mode, Span};
use world::testing::virtual_time;

#[virtual_time]
#[test]
async fn changes_are_visible_immediately() {
    let (volume, a, b) = two().await;
    assert!(b.find(ROOT, "f").await.is_none());
    let ino = a.file(ROOT, "f", b"first").await;
    assert_eq!(b.find(ROOT, "f").await.unwrap().attributes.size, 5);
    assert_eq!(b.content(ino).await, b"first");
    b.fs.write(ino, 2, Bytes::from_static(b"----longer")).await.unwrap();
    assert_eq!(a.content(ino).await, b"fi----longer");
    let set = SetAttributes { mode: Some(0o600), size: Some(3), ..SetAttributes::default() };
    a.fs.setattr(ino, set).await.unwrap();
    let seen = b.fs.getattr(ino).await.unwrap().attributes;
    assert_eq!((seen.mode, seen.size), (0o600, 3));
    assert_eq!(b.content(ino).await, b"fi-");
    b.fs.rename(ROOT, b"f", ROOT, b"g", RenameMode::Replace).await.unwrap();
    assert!(a.find(ROOT, "f").await.is_none());
    assert_eq!(a.names(ROOT).await, ["g"]);
    a.fs.unlink(ROOT, b"g").await.unwrap();
    assert!(b.names(ROOT).await.is_empty());
    // No mount has the file open, so it is freed or about to be.
    let gone = b.fs.getattr(ino).await;
    assert!(gone.as_ref().map_or(true, |entry| entry.attributes.nlink == 0), "{gone:?}");
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn create_and_unlink_in_one_directory() {
    let (volume, a, b) = two().await;
    let dir = a.dir(ROOT, "d").await;
    for i in 0..100 {
        a.file(dir, &format!("a{i}"), b"from a").await;
        b.file(dir, &format!("b{i}"), b"from b").await;
    }
    assert_eq!(a.names(dir).await.len(), 200);
    assert_eq!(a.names(dir).await, b.names(dir).await);
    for i in 0..100 {
        a.fs.unlink(dir, format!("b{i}").as_bytes()).await.unwrap();
        let found = b.find(dir, &format!("a{i}")).await.unwrap().attributes.ino;
        assert_eq!(b.content(found).await, b"from a");
        b.fs.unlink(dir, format!("a{i}").as_bytes()).await.unwrap();
    }
    b.fs.rmdir(ROOT, b"d").await.unwrap();
    assert!(a.find(ROOT, "d").await.is_none());
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn concurrent_appends_do_not_overwrite() {
    append_from_two_mounts().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_from_two_threads_do_not_overwrite() {
    append_from_two_mounts().await;
}

async fn append_from_two_mounts() {
    let volume = Volume::new().await;
    let a = volume.mount_with(patient_config()).await;
    let b = volume.mount_with(patient_config()).await;
    let ino = a.file(ROOT, "log", b"").await;
    let writer = |fs: Arc<fs::Fs>, line: &'static [u8]| async move {
        for _ in 0..100 {
            fs.append(ino, Bytes::from_static(line)).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    let one = tokio::spawn(writer(Arc::clone(&a.fs), b"aaaaaaaaaaaaaaaa\n"));
    let two = tokio::spawn(writer(Arc::clone(&b.fs), b"bbbbbbbbbbbbbbbbbbbbbbbbbbbbb\n"));
    one.await.unwrap();
    two.await.unwrap();
    let all = a.content(ino).await;
    assert!(all == b.content(ino).await);
    let lines: Vec<&[u8]> = all.split_inclusive(|byte| *byte == b'\n').collect();
    assert_eq!(lines.len(), 200);
    assert!(lines.iter().all(|line| line.iter().all(|c| *c == line[0] || *c == b'\n')));
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn uncontended_metadata_sends_no_messages() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    m.file(ROOT, "warm", b"up").await;
    m.fs.sync().await.unwrap();
    let before = m.clerk.messages();
    let assert_no_messages = |what: &str| assert_eq!(m.clerk.messages() - before, 0, "{what}");
    let dir = m.dir(ROOT, "d").await;
    let other = m.dir(ROOT, "e").await;
    assert_no_messages("mkdir");
    for i in 0..1000 {
        m.file(dir, &format!("f{i}"), &[1; 4096]).await;
    }
    assert_no_messages("create and write");
    let file = m.find(dir, "f999").await.unwrap().attributes.ino;
    m.fs.make(dir, b"s", Node::symlink(Bytes::from_static(b"t")), ME).await.unwrap();
    m.fs.make(dir, b"s2", Node::symlink(Bytes::from(vec![b't'; 3000])), ME).await.unwrap();
    assert_no_messages("symlink");
    m.fs.link(file, other, b"hard").await.unwrap();
    assert_no_messages("link");
    let set = SetAttributes { mode: Some(0o600), size: Some(100), ..SetAttributes::default() };
    m.fs.setattr(file, set).await.unwrap();
    assert_no_messages("setattr");
    m.fs.setxattr(file, b"user.x", &[7; 2000], XattrMode::Set, ME).await.unwrap();
    m.fs.removexattr(file, b"user.x").await.unwrap();
    assert_no_messages("xattr");
    for i in 0..500 {
        let (old, new) = (format!("f{i}"), format!("g{i}"));
        let mode = RenameMode::Replace;
        m.fs.rename(dir, old.as_bytes(), other, new.as_bytes(), mode).await.unwrap();
    }
    m.fs.rename(dir, b"f700", dir, b"f701", RenameMode::Replace).await.unwrap();
    m.fs.rename(dir, b"f702", dir, b"f703", RenameMode::Exchange).await.unwrap();
    assert_no_messages("rename");
    for i in 0..500 {
        m.fs.unlink(other, format!("g{i}").as_bytes()).await.unwrap();
    }
    assert_no_messages("unlink");
    m.fs.unlink(other, b"hard").await.unwrap();
    m.fs.rmdir(ROOT, b"e").await.unwrap();
    assert_no_messages("rmdir");
    m.fs.sync().await.unwrap();
    assert_no_messages("write-back");
    assert_eq!(m.fs.stats().lock_messages, m.clerk.messages(), "the stats report the same count");
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn small_files_are_written_in_batches() {
    let volume = Volume::new().await;
    let m = volume.mount().await;
    m.file(ROOT, "warm", b"up").await;
    m.fs.sync().await.unwrap();
    let before = m.disk.traffic();
    for i in 0..5000 {
        let name = format!("file-{i}");
        let entry = m.fs.create(ROOT, name.as_bytes(), 0o644, ME).await.unwrap();
        let data = Bytes::from(vec![1; 4096]);
        m.fs.write(entry.attributes.ino, 0, data).await.unwrap();
        m.fs.release(entry.attributes.ino);
    }
    m.fs.sync().await.unwrap();
    let after = m.disk.traffic();
    let reads = after.reads - before.reads;
    assert!(reads < 16, "{reads} reads: expected one per bitmap class and none per file");
    let writes = after.writes - before.writes;
    assert!(writes < 60, "{writes} writes for 5,000 files");
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn small_cache_keeps_limit_and_data() {
    let volume = Volume::new().await;
    let config = Config { cache_bytes: 4 << 20, ..Config::default() };
    let m = volume.mount_with(config).await;
    let content = |i: u32| vec![i as u8; 70_000];
    let mut inos = Vec::new();
    for i in 0..300 {
        inos.push(m.file(ROOT, &format!("f{i}"), &content(i)).await);
    }
    for (i, ino) in inos.iter().enumerate() {
        assert!(m.content(*ino).await == content(i as u32), "file {i}");
        let cached = m.fs.stats().cached_bytes;
        assert!(cached < (4 << 20) + (2 << 20), "{cached} bytes are cached");
    }
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn revocation_invalidates_kernel_cache() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"one").await;
    let kernel = Arc::new(RecordingKernel::default());
    a.fs.attach_kernel(Arc::clone(&kernel) as _);
    assert_eq!(b.content(ino).await, b"one");
    assert!(kernel.0.lock().is_empty(), "a downgrade must not invalidate");
    b.fs.write(ino, 0, Bytes::from_static(b"two")).await.unwrap();
    assert!(kernel.0.lock().contains(&(ino, "pages")));
    b.fs.make(ROOT, b"g", Node::file(0o600), ME).await.unwrap();
    assert!(kernel.0.lock().contains(&(ROOT, "names")));
    assert_eq!(a.content(ino).await, b"two");
    close(volume, a, b).await;
}

/// Revoking one inode at a time would cost four writes per file.
#[virtual_time]
#[test]
async fn scanned_tree_is_written_in_batches() {
    const FILES: u64 = 500;
    let (volume, a, b) = two().await;
    let dir = a.dir(ROOT, "tree").await;
    for number in 0..FILES {
        a.file(dir, &format!("f{number}"), b"content").await;
    }
    let before = a.disk.traffic().writes;
    for number in 0..FILES {
        let entry = b.find(dir, &format!("f{number}")).await.unwrap();
        assert_eq!(b.content(entry.attributes.ino).await, b"content");
    }
    let writes = a.disk.traffic().writes - before;
    assert!(writes < FILES, "{writes} writes");
    close(volume, a, b).await;
}

/// An inode that is read along with a neighbour before its own lock arrives may be stale. Using it
/// would overwrite what another mount synced.
#[virtual_time]
#[test]
async fn inode_read_before_its_lock_is_reloaded() {
    let volume = Volume::new().await;
    let a = volume.mount_without_loans().await;
    let (b, disk) = volume.mount_faulty_with(Config::default()).await;
    let left = a.file(ROOT, "left", b"").await;
    let between = a.file(ROOT, "between", b"").await;
    let right = a.file(ROOT, "right", b"").await;
    b.fs.getattr(left).await.unwrap();
    let (slow, reads) = (disk.read_replies.lock().await, b.disk.traffic().reads);
    let meanwhile = async {
        while b.disk.traffic().reads == reads {
            tokio::task::yield_now().await;
        }
        a.fs.write(between, 0, Bytes::from_static(b"new")).await.unwrap();
        let lock = Span::one(between.lock());
        drop(b.clerk.acquire(lock, lock, Mode::Shared).await.unwrap());
        drop(slow);
    };
    tokio::join!(b.fs.getattr(right), meanwhile).0.unwrap();
    assert_eq!(b.content(between).await, b"new");
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn inode_whose_lock_left_during_its_read_is_reloaded() {
    let volume = Volume::new().await;
    let a = volume.mount_without_loans().await;
    let (b, disk) = volume.mount_faulty_with(Config::default()).await;
    let neighbour = a.file(ROOT, "neighbour", b"").await;
    let wanted = a.file(ROOT, "wanted", b"").await;
    let lock = Span::one(neighbour.lock());
    drop(b.clerk.acquire(lock, lock, Mode::Shared).await.unwrap());
    let slow = disk.read_replies.lock().await;
    let reads = b.disk.traffic().reads;
    let meanwhile = async {
        while b.disk.traffic().reads == reads {
            tokio::task::yield_now().await;
        }
        a.fs.write(neighbour, 0, Bytes::from_static(b"new")).await.unwrap();
        drop(b.clerk.acquire(lock, lock, Mode::Shared).await.unwrap());
        drop(slow);
    };
    tokio::join!(b.fs.getattr(wanted), meanwhile).0.unwrap();
    assert_eq!(b.content(neighbour).await, b"new");
    close(volume, a, b).await;
}
