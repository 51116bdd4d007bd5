//! Descriptor limits, idle connections and the modes of data directories.

use std::{
    fs,
    io::Write as _,
    os::unix::{fs::PermissionsExt as _, net::UnixStream},
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    harness::{Cluster, describe, program},
    shell::{in_namespace, sh},
};

/// Starts the cluster from a shell that has run `setup`.
fn start_after(cluster: &Cluster, setup: &str, flags: &[&str]) {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{setup} && exec \"$@\""), "sh"]).arg(program());
    shell.args(["dev", &cluster.text("data"), &cluster.text("mnt"), "--detach"]).args(flags);
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{}", describe(&output));
}

/// Writes enough to reach the extent files.
fn write_and_sync(path: &Path) {
    let mut file = fs::File::create(path).unwrap();
    file.write_all(&vec![7; 1 << 20]).unwrap();
    file.sync_all().unwrap();
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn fd_limit_is_raised_except_for_jobs() {
    let cluster = Cluster::new();
    start_after(&cluster, "ulimit -Sn 500 && ulimit -Hn 900", &["--processes"]);
    for name in ["coordinator-1", "block-11", "worker-21"] {
        let limits = fs::read_to_string(format!("/proc/{}/limits", cluster.pid(name))).unwrap();
        let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
        assert_eq!(line.split_whitespace().nth(3), Some("900"), "{name}: {line}");
    }
    fs::write(cluster.path("mnt/in"), "line\n").unwrap();
    let (input, output) = (cluster.text("mnt/in"), cluster.text("mnt/out"));
    let job = ["mr", "streaming", "-input", &input, "-output", &output, "-numReduceTasks", "0"];
    cluster.run(&[&job[..], &["-mapper", "sh -c 'cat >/dev/null; ulimit -Sn'"]].concat());
    let parts = entries(&cluster.path("mnt/out"));
    let text: String = parts.iter().flat_map(fs::read_to_string).collect();
    assert_eq!(text.trim(), "500");
    cluster.stop();
}

#[test]
fn idle_connections_do_not_block_clients() {
    let cluster = Cluster::new();
    start_after(&cluster, "ulimit -n 400", &[]);
    let mut idle = Vec::new();
    for path in entries(&cluster.path("data/run")) {
        if path.extension().is_some_and(|extension| extension == "sock") {
            idle.extend((0..140).map(|_| UnixStream::connect(&path).unwrap()));
        }
    }
    assert!(idle.len() > 400);
    cluster.mount_second();
    write_and_sync(&cluster.path("mnt2/file"));
    assert!(fs::read(cluster.path("mnt/file")).unwrap() == vec![7; 1 << 20]);
    cluster.run(&["umount", &cluster.text("mnt2")]);
    drop(idle);
    cluster.stop();
}

/// Collects what group or others can access. RocksDB chooses the modes of the files in `index`.
fn find_accessible(path: &Path, found: &mut Vec<PathBuf>) {
    if fs::metadata(path).unwrap().permissions().mode() & 0o077 != 0 {
        found.push(path.to_owned());
    }
    if path.is_dir() && !path.ends_with("index") {
        entries(path).iter().for_each(|entry| find_accessible(entry, found));
    }
}

#[test]
fn server_directories_are_private() {
    let cluster = Cluster::new();
    let dirs =
        ["block-11", "coordinator-1", "worker-21"].map(|name| cluster.path("data").join(name));
    for state in ["new", "existing"] {
        start_after(&cluster, "umask 022", &[]);
        write_and_sync(&cluster.path("mnt").join(state));
        cluster.stop();
        let mut found = Vec::new();
        dirs.iter().for_each(|dir| find_accessible(dir, &mut found));
        assert!(found.is_empty(), "{state}: {found:?}");
        // The modes that version 4 left.
        assert!(
            Command::new("chmod").args(["-R", "go+rX"]).args(&dirs).status().unwrap().success()
        );
    }
}

/// Without the queue depth, one thread would serve the small requests of all callers.
#[test]
fn namespace_without_fusectl_shows_the_queue_depth() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let script = r#"umount -q /sys/fs/fuse/connections || true
        $P mount data mnt2 >&2 & daemon=$!
        await mountpoint -q mnt2; ls mnt2 >&2
        ls -l /proc/$daemon/fd | grep -o 'waiting$' || true; $P umount mnt2 >&2; wait $daemon"#;
    assert_eq!(sh(&cluster, in_namespace(&cluster, script)), "waiting");
}
