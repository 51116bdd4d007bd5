//! The file layer refuses what the kernel refuses on a mount, with the same errno.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, chown, symlink},
    path::Path,
};

use client::{Client, OpenOptions, User};
use rustix::{
    fs::{Gid, Uid, XattrFlags, fsetxattr, setxattr},
    thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};

use super::start;
use crate::harness::Cluster;

const TREES: u64 = 400;
const CALLS: u64 = 15;
const USER: u32 = 1000;
const GROUPS: [u32; 2] = [1000, 50];

/// A number below `limit`.
fn roll(state: &mut u64, limit: usize) -> usize {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*state >> 33) as usize % limit
}

/// Makes `a/{file,dir/file,link}` and `b/file`, with the owners, modes and ACLs that `seed` selects.
fn make_tree(top: &Path, mut seed: u64) {
    for directory in ["a/dir", "b"] {
        fs::create_dir_all(top.join(directory)).unwrap();
    }
    for file in ["a/file", "a/dir/file", "b/file"] {
        fs::write(top.join(file), "data").unwrap();
    }
    symlink("../b/file", top.join("a/link")).unwrap();
    for path in ["a", "a/file", "a/dir", "a/dir/file", "b", "b/file"].map(|it| top.join(it)) {
        let mut pick = |values: &[u32]| values[roll(&mut seed, values.len())];
        chown(&path, Some(pick(&[0, USER, 7])), Some(pick(&[0, 50, 1000]))).unwrap();
        let bits = [7, 7, 7, 7, 5, 3, 6, 4, 1, 0];
        let [owner, named, group, other_group, mask, other] = [(); 6].map(|()| pick(&bits));
        let sticky = pick(&[0, 0, 0o1000]);
        fs::set_permissions(&path, Permissions::from_mode(sticky | owner << 6 | mask << 3 | other))
            .unwrap();
        if pick(&[0, 1]) == 1 {
            let entries = [
                (1, owner, !0),
                (2, named, pick(&[USER, 7])),
                (4, group, !0),
                (8, other_group, pick(&[50, 51])),
                (0x10, mask, !0),
                (0x20, other, !0),
            ];
            let words = entries.into_iter().flat_map(|(tag, bits, id)| [tag | bits << 16, id]);
            let acl: Vec<u8> = [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect();
            setxattr(&path, "system.posix_acl_access", &acl, XattrFlags::empty()).unwrap();
        }
    }
}

fn call_kernel(top: &Path, call: u64) -> io::Result<()> {
    let at = |path| top.join(path);
    match call {
        0 => fs::read(at("a/link")).map(drop),
        1 => fs::File::options().write(true).open(at("a/dir/../file")).map(drop),
        2 => fs::read_dir(at("a/dir")).map(drop),
        3 => fs::File::create_new(at("a/new")).map(drop),
        4 => fs::create_dir(at("a/dir/new")),
        5 => fs::set_permissions(at("a/file"), Permissions::from_mode(0o666)),
        6 => Ok(fsetxattr(fs::File::open(at("b/file"))?, "user.a", b"", XattrFlags::empty())?),
        7 => Ok(fsetxattr(fs::File::open(at("b/file"))?, "trusted.a", b"", XattrFlags::empty())?),
        8 => fs::remove_file(at("a/dir")),
        9 => fs::remove_file(at("a/dir/file")),
        10 => fs::rename(at("a/dir"), at("b/file")),
        11 => fs::rename(at("a/dir"), at("b/dir")),
        12 => fs::rename(at("a/file"), at("b/file")),
        13 => Ok(fsetxattr(fs::File::open(at("a/file"))?, "system.a", b"", XattrFlags::empty())?),
        _ => fs::remove_dir(at("b/dir")),
    }
}

async fn call_client(client: &Client, top: &Path, call: u64) -> io::Result<()> {
    let at = |path| top.join(path);
    match call {
        0 => client.read(at("a/link")).await.map(drop),
        1 => OpenOptions::new().write(true).open(client, at("a/dir/../file")).await.map(drop),
        2 => client.read_dir(at("a/dir")).await.map(drop),
        3 => OpenOptions::new()
            .write(true)
            .create_new(true)
            .open(client, at("a/new"))
            .await
            .map(drop),
        4 => client.create_dir(at("a/dir/new")).await,
        5 => client.set_permissions(at("a/file"), Permissions::from_mode(0o666)).await,
        6 => client.open_file(at("b/file")).await?.set_xattr("user.a", b"").await,
        7 => client.open_file(at("b/file")).await?.set_xattr("trusted.a", b"").await,
        8 => client.remove_file(at("a/dir")).await,
        9 => client.remove_file(at("a/dir/file")).await,
        10 => client.rename(at("a/dir"), at("b/file")).await,
        11 => client.rename(at("a/dir"), at("b/dir")).await,
        12 => client.rename(at("a/file"), at("b/file")).await,
        13 => client.open_file(at("a/file")).await?.set_xattr("system.a", b"").await,
        _ => client.remove_dir(at("b/dir")).await,
    }
}

/// The errno, or else the kind of the error.
fn outcome(result: io::Result<()>) -> String {
    let is_ambiguous = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    format!(
        "{:?}",
        result.map_err(|it| (it.kind(), it.raw_os_error().filter(|_| is_ambiguous(&it))))
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_rules_are_those_of_the_kernel() {
    let cluster = Cluster::new();
    let root = start(&cluster).await;
    let mount = cluster.path("mnt");
    for (side, seed) in
        ["kernel", "client"].into_iter().flat_map(|it| (0..TREES).map(move |n| (it, n)))
    {
        make_tree(&mount.join(format!("{side}/{seed}")), seed);
    }
    let kernel = fs::File::open(mount.join("kernel")).unwrap();
    let expected = std::thread::spawn(move || {
        let (uid, gid) = (Uid::from_raw(USER), Gid::from_raw(GROUPS[0]));
        set_thread_groups(&GROUPS.map(Gid::from_raw)).unwrap();
        set_thread_res_gid(gid, gid, gid).and_then(|()| set_thread_res_uid(uid, uid, uid)).unwrap();
        // The user may not search the directories above the mount.
        let top = |seed| {
            format!("/proc/thread-self/fd/{}/{seed}", std::os::fd::AsRawFd::as_raw_fd(&kernel))
        };
        let run = |step| outcome(call_kernel(Path::new(&top(step / CALLS)), step % CALLS));
        (0..TREES * CALLS).map(run).collect::<Vec<_>>()
    });
    let expected = expected.join().unwrap();
    let client =
        root.as_user(User { uid: USER, gid: GROUPS[0], groups: GROUPS.into(), umask: 0o022 });
    for (step, expected) in (0..).zip(&expected) {
        let (seed, call) = (step / CALLS, step % CALLS);
        let result = call_client(&client, Path::new(&format!("client/{seed}")), call).await;
        assert_eq!(outcome(result), *expected, "tree {seed}, call {call}");
    }
    for part in ["Ok(", "Some(1)", "Some(13)"] {
        assert!(expected.iter().filter(|it| it.contains(part)).count() > 100, "{part} is rare");
    }
    root.close().await.unwrap();
}
