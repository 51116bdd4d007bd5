//! The tokio traits, the extended attributes and the locks of a `client::File`.

use std::{fs, io::SeekFrom, time::Duration};

use client::OpenOptions;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt, AsyncSeekExt, AsyncWriteExt, BufReader},
    time::timeout,
};

use super::start;
use crate::{harness::Cluster, shell::sh};

#[tokio::test(flavor = "multi_thread")]
async fn file_works_with_tokio() {
    let cluster = Cluster::new();
    let client = start(&cluster).await;
    let large: Vec<u8> = (0..3_000_000_u32).map(|index| (index % 251) as u8).collect();
    let mut file =
        OpenOptions::new().read(true).write(true).create(true).open(&client, "a").await.unwrap();
    tokio::io::copy(&mut &large[..], &mut file).await.unwrap();
    assert!(fs::read(cluster.path("mnt/a")).unwrap() == large);

    // Each call must wait for the write before it.
    AsyncWriteExt::write_all(&mut file, b"\nlast\n").await.unwrap();
    assert_eq!(AsyncSeekExt::seek(&mut file, SeekFrom::End(-5)).await.unwrap(), 3_000_001);
    AsyncWriteExt::write_all(&mut file, b"L").await.unwrap();
    assert_eq!(file.seek(SeekFrom::Current(-1)).await.unwrap(), 3_000_001);
    assert_eq!(BufReader::new(&mut file).lines().next_line().await.unwrap().unwrap(), "Last");
    file.rewind().await.unwrap();
    let mut copy = Vec::new();
    AsyncReadExt::read_to_end(&mut file, &mut copy).await.unwrap();
    assert!(copy == [&large[..], b"\nLast\n"].concat());

    sh(&cluster, "mkdir mnt/small; $P quota set mnt/small --bytes 1KiB");
    let mut full = client.create("small/a").await.unwrap();
    AsyncWriteExt::write_all(&mut full, &[0; 2048]).await.unwrap();
    assert_eq!(full.sync_all().await.unwrap_err().kind(), std::io::ErrorKind::QuotaExceeded);
    client.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn attributes_and_locks_are_shared_with_a_mount() {
    let cluster = Cluster::new();
    let client = start(&cluster).await;
    let (file, other) = (client.create("a").await.unwrap(), client.open_file("a").await.unwrap());
    file.set_xattr("user.color", b"red").await.unwrap();
    let mut value = [0; 3];
    rustix::fs::getxattr(cluster.path("mnt/a"), "user.color", &mut value).unwrap();
    assert_eq!((&value, other.list_xattr().await.unwrap()), (b"red", vec!["user.color".into()]));
    other.remove_xattr("user.color").await.unwrap();
    assert_eq!(file.get_xattr("user.color").await.unwrap(), None);

    let mounted = fs::File::open(cluster.path("mnt/a")).unwrap();
    mounted.lock_shared().unwrap();
    assert!(other.try_lock_shared().await.unwrap() && !file.try_lock().await.unwrap());
    timeout(Duration::from_millis(100), file.lock()).await.unwrap_err();
    mounted.unlock().unwrap();
    drop(other);
    file.lock().await.unwrap();
    mounted.try_lock_shared().unwrap_err();
    file.unlock().await.unwrap();
    mounted.lock().unwrap();
    client.close().await.unwrap();
}
