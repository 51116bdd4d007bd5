//! The file interface of `client::Client`, and its permission checks.

mod kernel_rules;
mod open_files;

use std::{
    fmt::Debug,
    fs::{self, Permissions},
    io::{self, ErrorKind, SeekFrom},
    os::unix::fs::PermissionsExt as _,
};

use client::{Client, ClientOptions, OpenOptions, User, failure::Kind};

use crate::harness::Cluster;

#[track_caller]
fn assert_fails<T: Debug>(result: io::Result<T>, kind: ErrorKind) {
    assert_eq!(result.unwrap_err().kind(), kind);
}

#[track_caller]
fn assert_denied<T: Debug>(result: io::Result<T>) {
    assert_fails(result, ErrorKind::PermissionDenied);
}

fn user(client: &Client, uid: u32, groups: &[u32]) -> Client {
    client.as_user(User { uid, gid: uid, groups: groups.to_vec(), umask: 0o022 })
}

async fn chmod(client: &Client, path: &str, mode: u32) -> io::Result<()> {
    client.set_permissions(path, Permissions::from_mode(mode)).await
}

async fn start(cluster: &Cluster) -> Client {
    cluster.start(&[]);
    Client::open(cluster.path("data")).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_read_written_and_shared_with_a_mount() {
    let cluster = Cluster::new();
    let client = start(&cluster).await;
    let large: Vec<u8> = (0..3_000_000_u32).map(|index| (index % 251) as u8).collect();
    client.write("large", &large).await.unwrap();
    assert_eq!(fs::read(cluster.path("mnt/large")).unwrap(), large);
    let mut buffer = vec![0; 4_000_000];
    let length = client.open_file("large").await.unwrap().read(&mut buffer).await.unwrap();
    assert_eq!(buffer[..length], large[..]);

    fs::write(cluster.path("mnt/text"), "0123456789").unwrap();
    let mut file = OpenOptions::new().read(true).write(true).open(&client, "/text").await.unwrap();
    assert_eq!(file.seek(SeekFrom::End(-4)).await.unwrap(), 6);
    file.write_all(b"ab").await.unwrap();
    assert_fails(file.read_exact(&mut [0; 3]).await, ErrorKind::UnexpectedEof);
    assert_fails(file.seek(SeekFrom::Current(-11)).await, ErrorKind::InvalidInput);
    file.set_len(9).await.unwrap();
    file.sync_all().await.unwrap();
    let mut log = OpenOptions::new().append(true).open(&client, "text").await.unwrap();
    log.write_all(b"!").await.unwrap();
    assert_eq!(client.read_to_string("text").await.unwrap(), "012345ab8!");
    assert!(log.read(&mut [0]).await.is_err());
    assert!(client.open_file("text").await.unwrap().write_all(b"x").await.is_err());
    let exclusive = OpenOptions::new().write(true).create_new(true).open(&client, "text").await;
    assert_fails(exclusive, ErrorKind::AlreadyExists);

    client.remove_file("text").await.unwrap();
    assert_eq!(file.metadata().await.unwrap().len(), 10);
    assert_fails(client.read("text").await, ErrorKind::NotFound);
    drop((file, log));
    client.close().await.unwrap();

    let reader =
        ClientOptions::new().read_only(true).open(cluster.path("mnt/large")).await.unwrap();
    assert_eq!(reader.metadata("large").await.unwrap().len(), 3_000_000);
    assert_fails(reader.write("new", "").await, ErrorKind::ReadOnlyFilesystem);
    reader.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_and_links_behave_as_in_std() {
    let cluster = Cluster::new();
    let client = start(&cluster).await;
    client.create_dir_all("/a/b/c").await.unwrap();
    client.create_dir_all("a/b").await.unwrap();
    client.create_dir("kept").await.unwrap();
    client.write("kept/file", "kept").await.unwrap();
    client.symlink("/kept", "a/b/absolute").await.unwrap();
    client.symlink("../../kept/file", "a/b/relative").await.unwrap();
    client.symlink("loop", "loop").await.unwrap();
    for path in ["a/b/absolute/file", "a/b/relative", "/../a/./b/absolute/../kept/file"] {
        assert_eq!(client.read(path).await.unwrap(), b"kept", "{path}");
    }
    assert!(client.symlink_metadata("a/b/relative").await.unwrap().is_symlink());
    assert_eq!(client.read("loop").await.unwrap_err().raw_os_error(), Some(40));
    assert_fails(client.read("kept/file/").await, ErrorKind::NotADirectory);
    assert_fails(client.read("kept").await, ErrorKind::IsADirectory);
    assert_fails(client.create_dir_all("kept/file").await, ErrorKind::AlreadyExists);
    assert_fails(client.remove_dir("a").await, ErrorKind::DirectoryNotEmpty);

    client.write("a/old", "old").await.unwrap();
    client.write("a/b/c/new", "new").await.unwrap();
    client.rename("a/b/c/new", "a/old").await.unwrap();
    assert_eq!(client.read("a/old").await.unwrap(), b"new");
    let entries = client.read_dir("a").await.unwrap();
    let mut names: Vec<_> =
        entries.iter().map(|it| (it.path().to_str().unwrap(), it.is_dir())).collect();
    names.sort_unstable();
    assert_eq!(names, [("a/b", true), ("a/old", false)]);

    client.remove_dir_all("a").await.unwrap();
    assert!(!client.exists("a").await.unwrap() && client.exists("kept/file").await.unwrap());
    client.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_are_those_of_the_user() {
    let cluster = Cluster::new();
    let client = start(&cluster).await;
    let root = user(&client, 0, &[]);
    let owner = user(&client, 71_001, &[]);
    let member = user(&client, 71_002, &[71_001]);
    let other = user(&client, 71_003, &[]);
    assert_denied(owner.create_dir("tmp").await);
    root.create_dir("tmp").await.unwrap();
    chmod(&root, "tmp", 0o1777).await.unwrap();

    owner.write("tmp/file", "secret").await.unwrap();
    let found = other.metadata("tmp/file").await.unwrap();
    assert_eq!((found.uid(), found.gid(), found.permissions().mode()), (71_001, 71_001, 0o644));
    assert_denied(chmod(&other, "tmp/file", 0o666).await);
    chmod(&owner, "tmp/file", 0o640).await.unwrap();
    assert_denied(other.read("tmp/file").await);
    assert_denied(member.write("tmp/file", "").await);
    assert_eq!(member.read("tmp/file").await.unwrap(), b"secret");

    // The sticky bit protects the name.
    other.write("tmp/own", "").await.unwrap();
    assert_denied(other.remove_file("tmp/file").await);
    assert_denied(other.rename("tmp/file", "tmp/taken").await);
    assert_denied(other.rename("tmp/own", "tmp/file").await);

    // A private directory hides a readable file, also behind a link.
    owner.create_dir("tmp/private").await.unwrap();
    owner.write("tmp/private/readable", "").await.unwrap();
    assert_denied(other.write("tmp/private/new", "").await);
    assert_denied(other.remove_dir_all("tmp/private").await);
    chmod(&owner, "tmp/private", 0o700).await.unwrap();
    other.symlink("private/readable", "tmp/link").await.unwrap();
    assert_denied(other.read("tmp/link").await);
    assert_denied(other.read_dir("tmp/private").await);
    assert_denied(other.exists("tmp/private/missing").await);
    assert_eq!(root.read("tmp/link").await.unwrap(), b"");

    // A write by another user removes the setuid bit.
    chmod(&owner, "tmp/file", 0o4666).await.unwrap();
    let file = OpenOptions::new().write(true).open(&other, "tmp/file").await.unwrap();
    file.write_all_at(b"x", 0).await.unwrap();
    assert_eq!(file.metadata().await.unwrap().permissions().mode(), 0o666);
    drop(file);
    client.close().await.unwrap();
}

#[tokio::test]
async fn missing_cluster_is_a_usage_error() {
    let cluster = Cluster::new();
    let failure = Client::open(cluster.path("missing")).await.err().unwrap();
    assert_eq!(failure.kind, Kind::Usage);
    assert!(failure.to_string().contains("does not exist"), "{failure}");
}
