//! A cluster on a disk that fills up. Each test mounts its own memory-backed file system.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    harness::{Cluster, describe, eventually, is_mounted, plumeria},
    monitoring::warnings::await_warning,
    shell::sh,
    undelete::PRELUDE,
};

const MIB: usize = 1 << 20;
const ENOSPC: i32 = 28;

/// A small memory-backed file system, unmounted on drop.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(crate) fn mount(path: PathBuf, size: &str) -> Self {
        Self::mount_type(path, "tmpfs", size)
    }

    fn mount_type(path: PathBuf, kind: &str, size: &str) -> Self {
        fs::create_dir(&path).unwrap();
        let mounted = Command::new("mount")
            .args(["-t", kind, "-o", &format!("size={size}"), "none"])
            .arg(&path)
            .status()
            .unwrap();
        assert!(mounted.success(), "cannot mount a {kind}; this test needs root");
        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Writes and fsyncs a file of 4 MiB.
fn fill(path: &Path) -> std::io::Result<()> {
    let mut file = fs::File::create(path)?;
    for _ in 0..4 {
        file.write_all(&vec![7; MIB])?;
    }
    file.sync_all()
}

#[test]
fn mount_recovers_from_enospc() {
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "1200m");
    cluster.start(&[]);
    fs::write(cluster.path("mnt/first"), vec![3; MIB]).unwrap();
    let (mut written, mut error) = (Vec::new(), None);
    for number in 0..200 {
        let path = cluster.path(&format!("mnt/f{number}"));
        match fill(&path) {
            Ok(()) => written.push(path),
            Err(full) => {
                error = Some(full);
                break;
            }
        }
    }
    let error = error.expect("800 MiB in three copies do not fit");
    assert_eq!(error.raw_os_error(), Some(ENOSPC), "{error} after {} files", written.len());
    assert!(written.len() > 10, "only {} files were written", written.len());
    await_warning(&cluster, "with ENOSPC");
    assert!(fs::read(cluster.path("mnt/first")).unwrap() == vec![3; MIB]);
    for path in &written {
        assert!(fs::read(path).unwrap() == vec![7; 4 * MIB], "{}", path.display());
    }
    fs::create_dir(cluster.path("mnt/dir")).unwrap();
    for path in &written {
        fs::remove_file(path).unwrap();
    }
    eventually(|| fill(&cluster.path("mnt/again")).map_err(|error| error.to_string()));
    assert!(fs::read(cluster.path("mnt/again")).unwrap() == vec![7; 4 * MIB]);
    cluster.stop();
}

/// MiB that an ordinary user can still write.
fn available_mib(path: &Path) -> usize {
    let stat = rustix::fs::statvfs(path).unwrap();
    (stat.f_bavail * stat.f_frsize) as usize / MIB
}

/// Writes until `write` reports a full disk. Returns the MiB that fit, all of which are durable.
fn write_until_full(path: &Path) -> usize {
    let (mut file, piece) = (fs::File::create(path).unwrap(), vec![9; MIB]);
    let error = (0..1000).find_map(|_| file.write_all(&piece).err()).expect("the disk fills");
    assert_eq!(error.raw_os_error(), Some(ENOSPC), "{error}");
    file.sync_all().expect("fsync must not run out of space for accepted writes");
    file.metadata().unwrap().len() as usize / MIB
}

fn fill_delete_and_refill_a_shared_disk(flags: &[&str]) -> (Cluster, SmallDisk, usize) {
    let cluster = Cluster::new();
    let disk = SmallDisk::mount(cluster.path("data"), "540m");
    cluster.start(flags);
    // The servers preallocate the logs of their indexes and 16 MiB of slots with the first data.
    cluster.store("first", 4);
    eventually(|| {
        // The first server shrinks its ballast. The file has its new size before it frees the space.
        let ballast_mib = |node| {
            fs::metadata(disk.0.join(format!("block-{node}/ballast"))).unwrap().blocks() / 2048
        };
        let sizes = [11, 12, 13].map(ballast_mib);
        (sizes == [64 / 3; 3]).then_some(()).ok_or(format!("the ballasts have {sizes:?} MiB"))
    });
    let host_free = available_mib(&disk.0);
    // Three copies share what the reserve of 256 MiB leaves. The ballast is a part of that.
    let expected = (host_free + 64 - 256) / 3 + 16 - 4;
    let offered = eventually(|| {
        let offered = available_mib(&cluster.path("mnt"));
        let is_right = offered.abs_diff(expected) <= 4;
        if is_right { Ok(offered) } else { Err(format!("df offers {offered} of {expected} MiB")) }
    });
    for round in 0..2 {
        let written = write_until_full(&cluster.path("mnt/file"));
        assert!(written.abs_diff(offered) <= 8, "round {round}: {written} of {offered} MiB fit");
        fs::remove_file(cluster.path("mnt/file")).unwrap();
    }
    (cluster, disk, host_free)
}

#[test]
fn df_space_fits_before_and_after_delete() {
    let (cluster, _disk, _) = fill_delete_and_refill_a_shared_disk(&["--processes"]);
    cluster.stop();
}

#[test]
fn deleted_space_returns_to_the_host() {
    let (cluster, disk, before) = fill_delete_and_refill_a_shared_disk(&[]);
    eventually(|| {
        let now = available_mib(&disk.0);
        // Each of three servers keeps up to 16 MiB of spare slots, and has its journal.
        if now + 3 * 16 >= before { Ok(()) } else { Err(format!("{now} of {before} MiB are free")) }
    });
    cluster.stop();
}

#[test]
fn large_disk_reserves_room_for_compactions() {
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "3072g");
    cluster.start(&[]);
    // Three copies share what a reserve of 3 GiB leaves.
    eventually(|| {
        let stat = rustix::fs::statvfs(cluster.path("mnt")).unwrap();
        let mib = (stat.f_blocks * stat.f_frsize) as usize / MIB;
        (mib.abs_diff(1023 << 10) <= 16).then_some(()).ok_or(format!("df shows {mib} MiB"))
    });
    cluster.stop();
}

#[test]
fn deleting_a_snapshot_frees_a_full_disk() {
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "540m");
    cluster.start(&[]);
    let (data, file) = (cluster.text("data"), cluster.path("mnt/file"));
    fs::write(&file, vec![1; 40 * MIB]).unwrap();
    cluster.run(&["snapshot", "create", &data, "one"]);
    write_until_full(&cluster.path("mnt/filler"));

    let mut overwritten = fs::File::options().write(true).open(&file).unwrap();
    let error = (0..40).find_map(|_| overwritten.write_all(&vec![2; MIB]).err());
    assert_eq!(error.expect("copies need space").raw_os_error(), Some(ENOSPC));
    overwritten.sync_all().unwrap();
    drop(overwritten);
    fs::remove_file(&file).unwrap();
    assert!(fs::read(cluster.path("mnt/.snapshots/one/file")).unwrap() == vec![1; 40 * MIB]);

    cluster.run(&["snapshot", "delete", &data, "one"]);
    eventually(|| {
        let available = available_mib(&cluster.path("mnt"));
        if available >= 32 { Ok(()) } else { Err(format!("{available} MiB are free")) }
    });
    assert!(write_until_full(&file) >= 30);
    cluster.run(&["fsck", &data]);
    cluster.stop();
}

#[test]
fn full_volume_limits_copies_of_metadata_and_deletes_a_new_file() {
    const INODES_PER_BLOCK: usize = 128;
    const FILES: usize = 150 * INODES_PER_BLOCK;
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "540m");
    cluster.start(&[]);
    let data = cluster.text("data");
    for number in 0..FILES {
        fs::File::create(cluster.path(&format!("mnt/{number}"))).unwrap();
    }
    cluster.run(&["snapshot", "create", &data, "one"]);
    write_until_full(&cluster.path("mnt/filler"));

    // This mount does not know which blocks the first one has copied.
    cluster.mount_second();
    let change = |number| {
        let file = fs::File::open(cluster.path(&format!("mnt2/{number}")))?;
        file.set_modified(std::time::UNIX_EPOCH)
    };
    let error = (0..FILES).step_by(INODES_PER_BLOCK).find_map(|number| change(number).err());
    assert_eq!(error.expect("copies need space").raw_os_error(), Some(ENOSPC));
    cluster.run(&["sync", &cluster.text("mnt2")]);
    fs::remove_file(cluster.path("mnt2/filler")).unwrap();
    eventually(|| change(FILES - 1).map_err(|error| error.to_string()));
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.run(&["fsck", &data]);
    cluster.stop();
}

#[test]
fn restore_that_cannot_fit_changes_nothing() {
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "540m");
    cluster.start(&[]);
    sh(
        &cluster,
        r#"export PLUMERIA_BACKUP_KEY_FILE=key XDG_STATE_HOME=$PWD/state; $P backup init repo
        restore() { $P backup restore repo data --volume "$@"; }
        head -c 50M /dev/urandom >mnt/file; $P backup create data repo
        fails_with 'nothing was changed: the restore needs' restore drill
        ! $P volume ls data | grep drill || false
        $P volume create data other; fails_with 'the restore needs' restore other --overwrite
        # A clone has the backup's blocks already.
        $P volume clone data main clone; restore clone --overwrite"#,
    );
    cluster.stop();
}

#[test]
fn mount_that_fails_on_a_full_disk_leaves_no_daemon() {
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "540m");
    cluster.start(&[]);
    let script = r#"
        snapshot one; cat /dev/zero >data/filler || true
        refused 'cannot write' $P mount data $top/mnt2 --snapshot one --detach
        rm data/filler; [ -z "$(pgrep -f $top/mnt2)" ]"#;
    sh(&cluster, &format!("{PRELUDE}{script}"));
}

#[test]
fn clone_takes_space_only_for_its_changes_until_it_is_deleted() {
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "1g");
    cluster.start(&[]);
    let (data, clone) = (cluster.text("data"), cluster.text("mnt2"));
    let available = || available_mib(&cluster.path("mnt"));
    fs::write(cluster.path("mnt/file"), vec![1; 120 * MIB]).unwrap();
    // The restart returns the mount's unused space grant.
    cluster.stop();
    cluster.start(&[]);
    cluster.run(&["volume", "clone", &data, "main", "copy"]);
    cluster.run(&["mount", &data, &clone, "--volume", "copy", "--detach"]);
    // After a second copy of the file, less than this would fit.
    let written = write_until_full(&cluster.path("mnt2/filler"));
    assert!(written >= 60, "{written} MiB");
    assert!(fs::read(cluster.path("mnt2/file")).unwrap() == vec![1; 120 * MIB]);
    cluster.run(&["umount", &clone]);

    cluster.run(&["volume", "delete", &data, "copy"]);
    eventually(|| match available() {
        60.. => Ok(()),
        available => Err(format!("{available} MiB are free")),
    });
    assert!(fs::read(cluster.path("mnt/file")).unwrap() == vec![1; 120 * MIB]);
    cluster.stop();
}

#[test]
fn cluster_starts_on_a_disk_without_a_free_byte() {
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "540m");
    cluster.start(&[]);
    cluster.store("file", 4);
    cluster.stop();
    sh(&cluster, "fails_with 'No space' cp /dev/zero data/run/other");
    cluster.start(&[]);
    assert_eq!(fs::read(cluster.path("mnt/file")).unwrap().len(), 4 * MIB);
    fs::remove_file(cluster.path("mnt/file")).unwrap();
    cluster.stop();
}

#[test]
fn disk_without_fallocate_is_rejected() {
    for flags in [&[][..], &["--processes"]] {
        let cluster = Cluster::new();
        let _ramfs = SmallDisk::mount_type(cluster.path("data"), "ramfs", "1g");
        let (data, mnt) = (cluster.text("data"), cluster.text("mnt"));
        let output = plumeria(&[&["dev", &data, &mnt, "--detach"], flags].concat());
        assert_eq!(output.status.code(), Some(1), "{flags:?}: {}", describe(&output));
        assert!(describe(&output).contains("fallocate failed"), "{flags:?}: {}", describe(&output));
        assert!(!is_mounted(&cluster.path("mnt")));
    }
}

#[test]
fn free_space_follows_writes_and_deletes() {
    let cluster = Cluster::new();
    let _disk = SmallDisk::mount(cluster.path("data"), "2g");
    cluster.start(&[]);
    cluster.mount_second();
    let free = |mount: &str| {
        let stat = rustix::fs::statvfs(cluster.path(mount)).unwrap();
        assert!(stat.f_bfree <= stat.f_blocks && stat.f_bavail <= stat.f_bfree);
        stat.f_bavail * stat.f_frsize
    };
    cluster.store("f", 1);
    let before = free("mnt");
    for number in 0..25 {
        cluster.store(&format!("f{number}"), 4);
    }
    // Both mounts report the change after the next heartbeats of the servers. Each server has up to
    // 16 MiB of preallocated slots, which the first report may have missed.
    let fallen = before - 84 * MIB as u64;
    let check_free = |mount: &str, is_expected: &dyn Fn(u64) -> bool| {
        let bytes = free(mount);
        if is_expected(bytes) {
            Ok(())
        } else {
            Err(format!("{mount}: {bytes} free, {before} before"))
        }
    };
    for mount in ["mnt", "mnt2"] {
        eventually(|| check_free(mount, &|bytes| bytes <= fallen));
    }
    // The first report may also have missed the journal's replicas, and this one some of the files.
    let lowest = free("mnt").min(before - 100 * MIB as u64);
    assert!(lowest >= before - 120 * MIB as u64, "100 MiB took {} bytes", before - lowest);
    for number in 0..25 {
        fs::remove_file(cluster.path(&format!("mnt/f{number}"))).unwrap();
    }
    for mount in ["mnt", "mnt2"] {
        let risen = |bytes| bytes >= lowest + 80 * MIB as u64;
        eventually(|| check_free(mount, &risen));
    }
    // An `fsync` may also put its data into the journal, which grows to at most 64 MiB.
    (0..25).for_each(|number| fill(&cluster.path(&format!("mnt/f{number}"))).unwrap());
    let least = before - (120 + 64) * MIB as u64;
    eventually(|| check_free("mnt", &|bytes| (least..=fallen).contains(&bytes)));
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.stop();
}
