//! End-to-end tests of mounted clusters: basic use, crashes and administration.

use std::{fs, io::Write as _, os::unix::fs::MetadataExt as _, path::Path};

use crate::{
    harness::{Cluster, describe, eventually, is_mounted, is_running, kill, plumeria, program},
    http::{await_code, value},
    shell::wait_until,
};

/// Creates a file and makes it and its name durable.
fn write_durably(path: &Path, content: &[u8]) {
    let mut file = fs::File::create_new(path).unwrap();
    file.write_all(content).unwrap();
    file.sync_all().unwrap();
    fs::File::open(path.parent().unwrap()).unwrap().sync_all().unwrap();
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn two_mounts_are_coherent() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let (one, two) = (cluster.path("mnt"), cluster.path("mnt2"));
    assert_eq!(fs::metadata(two.join("a")).unwrap_err().kind(), std::io::ErrorKind::NotFound);
    for round in 0..20 {
        fs::write(one.join("a"), format!("one {round}")).unwrap();
        assert_eq!(fs::read_to_string(two.join("a")).unwrap(), format!("one {round}"));
        fs::write(two.join("a"), format!("and two {round}")).unwrap();
        assert_eq!(fs::read_to_string(one.join("a")).unwrap(), format!("and two {round}"));
    }
    fs::create_dir(two.join("dir")).unwrap();
    fs::rename(one.join("a"), one.join("dir/b")).unwrap();
    assert_eq!(names(&two), ["dir"]);
    assert_eq!(names(&two.join("dir")), ["b"]);
    std::os::unix::fs::symlink("dir/b", two.join("link")).unwrap();
    assert_eq!(fs::read_link(one.join("link")).unwrap(), Path::new("dir/b"));
    fs::hard_link(one.join("dir/b"), one.join("c")).unwrap();
    assert_eq!(fs::metadata(two.join("c")).unwrap().nlink(), 2);
    fs::File::options().write(true).open(two.join("c")).unwrap().set_len(3).unwrap();
    assert_eq!(fs::read_to_string(one.join("dir/b")).unwrap(), "and");
    fs::remove_file(one.join("c")).unwrap();
    fs::remove_file(one.join("dir/b")).unwrap();
    fs::remove_dir(two.join("dir")).unwrap();
    assert_eq!(names(&one), ["link"]);
}

#[test]
fn data_survives_a_clean_restart() {
    let cluster = Cluster::new();
    cluster.start(&["--coordinators", "3"]);
    let mnt = cluster.path("mnt");
    fs::create_dir_all(mnt.join("deep/er")).unwrap();
    let large: Vec<u8> = (0..5_000_000_u32).flat_map(u32::to_le_bytes).collect();
    fs::write(mnt.join("deep/large"), &large).unwrap();
    for number in 0..300 {
        fs::write(mnt.join(format!("deep/er/{number}")), format!("content of {number}")).unwrap();
    }
    cluster.stop();
    assert!(!is_mounted(&mnt));
    let output =
        cluster.run(&["dev", &cluster.text("data"), &cluster.text("mnt"), "--detach", "--json"]);
    assert!(output.status.success());
    assert_eq!(names(&mnt.join("deep/er")).len(), 300);
    assert!(fs::read(mnt.join("deep/large")).unwrap() == large, "the large file differs");
    for number in 0..300 {
        let content = fs::read_to_string(mnt.join(format!("deep/er/{number}"))).unwrap();
        assert_eq!(content, format!("content of {number}"));
    }
    cluster.run(&["fsck", &cluster.text("data")]);
}

#[test]
fn fsynced_data_survives_a_cluster_kill() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let mnt = cluster.path("mnt");
    fs::create_dir(mnt.join("d")).unwrap();
    for number in 0..30_u32 {
        write_durably(
            &mnt.join(format!("d/{number}")),
            &vec![number as u8; 3_000 * number as usize],
        );
    }
    fs::write(mnt.join("d/not-synced"), "perhaps").unwrap();
    kill(cluster.pid("dev"));
    eventually(|| match plumeria(&["umount", "--force", &cluster.text("mnt")]) {
        output if output.status.success() || !is_mounted(&mnt) => Ok(()),
        output => Err(describe(&output)),
    });
    cluster.start(&[]);
    for number in 0..30_u32 {
        let content = fs::read(mnt.join(format!("d/{number}"))).unwrap();
        assert!(content == vec![number as u8; 3_000 * number as usize], "file {number} is corrupt");
    }
    fs::write(mnt.join("d/after"), "still writable").unwrap();
    cluster.stop();
    cluster.start(&[]);
    cluster.run(&["fsck", &cluster.text("data")]);
    assert_eq!(fs::read_to_string(mnt.join("d/after")).unwrap(), "still writable");
}

#[test]
fn real_time_killed_mount_is_recovered_by_another() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    let victim = cluster.mount_second();
    let (one, two) = (cluster.path("mnt"), cluster.path("mnt2"));
    fs::create_dir(two.join("d")).unwrap();
    for number in 0..20_u32 {
        write_durably(&two.join(format!("d/{number}")), &vec![7; 5_000]);
    }
    kill(victim);
    for number in 0..20_u32 {
        let content = fs::read(one.join(format!("d/{number}"))).unwrap();
        assert!(content == vec![7; 5_000], "file {number} is corrupt");
    }
    fs::write(one.join("d/after"), "still writable").unwrap();
    let mounts = cluster.status()["mounts"].as_array().unwrap().len();
    assert_eq!(mounts, 1, "the dead mount is still listed");
    assert!(plumeria(&["umount", "--force", &cluster.text("mnt2")]).status.success());
    cluster.run(&["fsck", &cluster.text("data")]);
}

#[test]
fn helper_sync_mount_survives_a_kill() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let helper = cluster.path("mount.fuse.plumeria");
    std::os::unix::fs::symlink(program(), &helper).unwrap();
    let source = cluster.text("data/run/client.toml");
    let mount = |options: &str| {
        let mut command = std::process::Command::new(&helper);
        command.args([&source, &cluster.text("mnt2"), "-n", "-o", options, "-t", "fuse.plumeria"]);
        command.output().unwrap()
    };
    let refused = mount("rw,what-is-this");
    assert!(
        !refused.status.success() && !is_mounted(&cluster.path("mnt2")),
        "{}",
        describe(&refused)
    );
    let output = mount("defaults,_netdev,sync,nosuid,x-systemd.automount");
    assert!(output.status.success(), "{}", describe(&output));
    let table = fs::read_to_string("/proc/self/mounts").unwrap();
    let line = table.lines().find(|line| line.contains(&cluster.text("mnt2"))).unwrap();
    assert!(line.contains("fuse.plumeria") && line.contains("nosuid"), "{line}");

    let two = cluster.path("mnt2");
    fs::create_dir(two.join("dir")).unwrap();
    fs::write(two.join("dir/file"), "acknowledged").unwrap();
    fs::write(two.join("old"), "cut off here").unwrap();
    fs::rename(two.join("old"), two.join("new")).unwrap();
    fs::File::options().write(true).open(two.join("new")).unwrap().set_len(7).unwrap();
    cluster.crash_second(cluster.pid("mount-mnt2"));
    let one = cluster.path("mnt");
    eventually(|| fs::read_to_string(one.join("dir/file")).map_err(|error| error.to_string()));
    assert_eq!(fs::read_to_string(one.join("dir/file")).unwrap(), "acknowledged");
    assert_eq!(fs::read_to_string(one.join("new")).unwrap(), "cut off");
    assert_eq!(names(&one), ["dir", "new"]);
    let _ = std::process::Command::new("umount").arg("-l").arg(&two).status();

    let output = mount("ro");
    assert!(output.status.success(), "{}", describe(&output));
    assert_eq!(fs::read_to_string(two.join("new")).unwrap(), "cut off");
    let refused = fs::write(two.join("new"), "x").unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    cluster.run(&["umount", &cluster.text("mnt2")]);
}

/// A user may power off after `umount` returns, so it must wait for the right daemon, even if
/// another mount point has the same base name.
#[test]
fn umount_waits_for_the_right_daemon() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let mountpoints = ["a/same", "b/same"].map(|path| {
        fs::create_dir_all(cluster.path(path)).unwrap();
        cluster.text(path)
    });
    for path in &mountpoints {
        cluster.run(&["mount", &cluster.text("data"), path, "--detach"]);
    }
    let [one, two] = ["mount-same", "mount-same-2"].map(|name| cluster.pid(name));
    cluster.run(&["umount", &mountpoints[1]]);
    assert!(is_running(one) && !is_running(two));
    cluster.run(&["umount", &mountpoints[0]]);
    assert!(!is_running(one));

    let mut foreground = std::process::Command::new(program())
        .args(["mount", &cluster.text("data"), "same"])
        .current_dir(cluster.path("a"))
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap();
    eventually(|| {
        if is_mounted(&cluster.path("a/same")) { Ok(()) } else { Err("not mounted".to_owned()) }
    });
    fs::write(cluster.path("a/same/file"), "written").unwrap();
    cluster.run(&["umount", &mountpoints[0]]);
    assert!(foreground.try_wait().unwrap().is_some(), "umount did not wait for the daemon");
}

#[test]
fn io_resumes_after_block_server_kill() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    let mnt = cluster.path("mnt");
    write_durably(&mnt.join("before"), &vec![1; 100_000]);
    kill(cluster.pid("block-12"));
    // The write blocks until the supervisor has restarted the server.
    write_durably(&mnt.join("meanwhile"), &vec![2; 100_000]);
    assert!(fs::read(mnt.join("before")).unwrap() == vec![1; 100_000]);
    assert!(fs::read(mnt.join("meanwhile")).unwrap() == vec![2; 100_000]);
    cluster.stop();
    cluster.start(&[]);
    assert!(fs::read(mnt.join("meanwhile")).unwrap() == vec![2; 100_000]);
}

#[test]
fn add_drain_and_remove_block_servers() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    let (mnt, data) = (cluster.path("mnt"), cluster.text("data"));
    write_durably(&mnt.join("before"), &vec![1; 5_000_000]);
    let state = |node: u64| -> Result<serde_json::Value, String> {
        let output = cluster.run(&["server", "ls", "--json", &data]);
        let all: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let rows = all["block_servers"].as_array().unwrap();
        let row = rows.iter().find(|row| row["node"] == node).cloned();
        row.ok_or_else(|| format!("there is no server {node}: {all}"))
    };
    let refused = plumeria(&["server", "drain", &data, "12"]);
    assert_eq!(refused.status.code(), Some(1), "three copies need three servers");
    cluster.run(&["server", "add", &data, "14"]);
    eventually(|| match state(14)? {
        // 64 groups, three copies, four servers: an equal share is 48.
        row if row["groups"].as_u64() >= Some(48) && row["missing_groups"] == 0 => Ok(()),
        row => Err(format!("server 14 does not have its share yet: {row}")),
    });
    cluster.run(&["server", "drain", &data, "12", "--timeout", "60s"]);
    assert_eq!(state(12).unwrap()["groups"], 0);
    write_durably(&mnt.join("meanwhile"), &vec![2; 5_000_000]);
    cluster.run(&["server", "remove", &data, "12"]);
    assert!(state(12).is_err());
    assert!(fs::read(mnt.join("before")).unwrap() == vec![1; 5_000_000]);
    cluster.stop();
    cluster.start(&[]);
    assert!(fs::read(mnt.join("before")).unwrap() == vec![1; 5_000_000]);
    assert!(fs::read(mnt.join("meanwhile")).unwrap() == vec![2; 5_000_000]);
}

#[test]
fn replica_count_changes_while_mounted() {
    let cluster = Cluster::new();
    cluster.start(&["--replicas", "2"]);
    let (mnt, data) = (cluster.path("mnt"), cluster.text("data"));
    let volume = || -> serde_json::Value {
        let output = cluster.run(&["volume", "ls", "--json", &data]);
        let all: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        all["volumes"][0].clone()
    };
    assert_eq!(volume()["copies"], 2);
    let refused = plumeria(&["volume", "replicas", &data, "4"]);
    assert_eq!(refused.status.code(), Some(1), "there are three servers");
    for copies in [3_u8, 1, 2] {
        let name = format!("before-{copies}");
        write_durably(&mnt.join(&name), &vec![copies; 3_000_000]);
        cluster.run(&["volume", "replicas", &data, &copies.to_string(), "--timeout", "60s"]);
        let volume = volume();
        assert_eq!(
            (&volume["copies"], &volume["groups_that_lack_copies"]),
            (&copies.into(), &0.into())
        );
        assert!(fs::read(mnt.join(name)).unwrap() == vec![copies; 3_000_000]);
    }
    cluster.stop();
    cluster.start(&["--replicas", "2"]);
    assert!(fs::read(mnt.join("before-3")).unwrap() == vec![3; 3_000_000]);
}

#[test]
fn stop_refuses_with_other_mounts() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let output = plumeria(&["stop", &cluster.text("data")]);
    assert_eq!(output.status.code(), Some(1), "{}", describe(&output));
    assert!(describe(&output).contains("mnt2"), "{}", describe(&output));
    assert!(is_mounted(&cluster.path("mnt")));
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.stop();
    assert!(!is_mounted(&cluster.path("mnt")));
}

#[test]
fn unpacking_needs_few_lock_messages() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    // The counter in `status` is only as new as the last renewal of the lease.
    let probes = format!("unix:{}", cluster.text("probes"));
    let options = format!("http={probes}");
    cluster.run(&[
        "mount",
        &cluster.text("data"),
        &cluster.text("mnt2"),
        "-o",
        &options,
        "--detach",
    ]);
    let messages = || {
        value(&await_code(&probes, "/metrics", 200), "plumeria_lock_messages_total").unwrap() as u64
    };
    let before = messages();
    for number in 0..1_000 {
        let dir = cluster.path(&format!("mnt2/d{}", number / 100));
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(format!("f{number}")), "x".repeat(number)).unwrap();
        fs::rename(dir.join(format!("f{number}")), dir.join(format!("g{number}"))).unwrap();
    }
    let spent = messages() - before;
    assert!((1..50).contains(&spent), "{spent} lock messages for 3,000 uncontended operations");
    wait_until("the counter to reach `status`", || {
        cluster.status()["mounts"][1]["numbers"]["lock_messages"].as_u64() >= Some(before + spent)
    });
}

#[test]
fn wordcount_matches_a_local_count() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let dir = cluster.path("mnt/texts");
    fs::create_dir_all(dir.join("sub")).unwrap();
    let mut expected = std::collections::BTreeMap::<String, u64>::new();
    for number in 0..200_u64 {
        let words: Vec<String> =
            (0..500).map(|word| format!("w{}", (word * number) % 97)).collect();
        for word in &words {
            *expected.entry(word.clone()).or_default() += 1;
        }
        let subdir = if number % 3 == 0 { "sub/" } else { "" };
        fs::write(
            dir.join(format!("{subdir}t{number}")),
            words.join(if number % 2 == 0 { " \n" } else { "\t" }),
        )
        .unwrap();
    }
    let output = cluster.text("mnt/out");
    cluster.run(&["mr", "run", "wordcount", &cluster.text("mnt/texts"), &output]);
    let mut counted = std::collections::BTreeMap::new();
    for name in names(Path::new(&output)).iter().filter(|name| name.starts_with("part-")) {
        for line in fs::read_to_string(Path::new(&output).join(name)).unwrap().lines() {
            let (word, count) = line.split_once('\t').unwrap();
            assert_eq!(counted.insert(word.to_owned(), count.parse::<u64>().unwrap()), None);
        }
    }
    assert_eq!(counted, expected);
    assert_eq!(fs::metadata(Path::new(&output).join("_SUCCESS")).unwrap().len(), 0);
    let again = plumeria(&["mr", "run", "wordcount", &cluster.text("mnt/texts"), &output]);
    assert_eq!(again.status.code(), Some(1), "{}", describe(&again));
    assert!(describe(&again).contains("exists"), "{}", describe(&again));
}
