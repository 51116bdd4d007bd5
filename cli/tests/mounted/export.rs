//! `plumeria volume export`, with the NBD clients of QEMU and libnbd.

mod holes;
mod snapshots;

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::unix::{fs::PermissionsExt as _, net::UnixStream},
    path::Path,
    process::{Command, Output, Stdio},
    time::Duration,
};

use launcher::Process;
use serde_json::{Value, json};

use crate::{
    harness::{Cluster, Frozen, assert_rejected, describe, program},
    timers::DEADLINE,
};

const MIB: usize = 1 << 20;

/// A running export, by default of the volume `disk`.
struct Export {
    process: Process,
    uri: String,
}

impl Export {
    fn start(cluster: &Cluster, flags: &[&str]) -> Self {
        Self::of_volume(cluster, "disk", flags)
    }

    fn of_volume(cluster: &Cluster, volume: &str, flags: &[&str]) -> Self {
        let mut command = Command::new(program());
        command.args(["volume", "export", &cluster.text("data"), volume, "--json"]).args(flags);
        command.current_dir(cluster.path("")).stdout(Stdio::piped());
        let mut export =
            Self { process: Process::spawn(&mut command).unwrap(), uri: String::new() };
        let mut line = String::new();
        BufReader::new(export.process.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let ready: Value = serde_json::from_str(&line).unwrap();
        export.uri = ready["uri"].as_str().unwrap_or_else(|| panic!("{line}")).to_owned();
        export
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.process.wait_for_exit(DEADLINE).unwrap().code()
    }

    fn stop(mut self) {
        client("kill", &["-TERM", &self.process.id().to_string()]);
        assert_eq!(self.exit_code(), Some(0));
    }

    /// Runs commands of `qemu-io`.
    fn io(&self, commands: &[&str]) -> Output {
        let commands = commands.iter().flat_map(|command| ["-c", command]);
        Command::new("qemu-io").args(["-f", "raw", &self.uri]).args(commands).output().unwrap()
    }

    fn contents(&self) -> Vec<u8> {
        client("nbdcopy", &[&self.uri, "-"])
    }
}

/// Runs a program that must succeed, and returns its output.
fn client(program: &str, arguments: &[&str]) -> Vec<u8> {
    let output = Command::new(program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
    assert!(output.status.success(), "{program} {arguments:?}: {}", describe(&output));
    output.stdout
}

/// Connects and selects the default export.
fn connect(socket: &Path) -> UnixStream {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0").unwrap();
    // The greeting, and the export's size and flags.
    stream.read_exact(&mut [0; 28]).unwrap();
    stream
}

/// A connection with one request in flight, which never flushes.
struct Connection(UnixStream);

impl Connection {
    fn open(cluster: &Cluster, socket: &str) -> Self {
        Self(connect(&cluster.path(socket)))
    }

    fn call(&mut self, command: u8, offset: u64, length: usize, data: &[u8]) -> io::Result<()> {
        let start = [&b"\x25\x60\x95\x13\0\0\0"[..], &[command], &[0; 8]].concat();
        let length = (length as u32).to_be_bytes();
        self.0.write_all(&[&start[..], &offset.to_be_bytes(), &length, data].concat())?;
        let mut reply = [0; 16];
        self.0.read_exact(&mut reply)?;
        if reply[7] == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(reply[7].into())) }
    }

    fn read(&mut self, offset: u64, length: usize) -> Vec<u8> {
        self.call(0, offset, length, &[]).unwrap();
        let mut data = vec![0; length];
        self.0.read_exact(&mut data).unwrap();
        data
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.call(1, offset, data.len(), data)
    }

    fn trim(&mut self, offset: u64, length: usize) {
        self.call(4, offset, length, &[]).unwrap();
    }
}

fn cluster_with_disk(flags: &[&str]) -> Cluster {
    cluster_with_disk_of("8MiB", flags)
}

fn cluster_with_disk_of(size: &str, flags: &[&str]) -> Cluster {
    let cluster = Cluster::new();
    cluster.start(flags);
    cluster.run(&["volume", "create", &cluster.text("data"), "disk", "--size", size]);
    cluster
}

#[test]
fn images_are_copied_in_and_out_and_survive_a_restart() {
    let cluster = cluster_with_disk(&[]);
    let (data, image) = (cluster.text("data"), cluster.text("image"));
    fs::write(cluster.path("mnt/file"), "not on the raw volume").unwrap();
    let mut expected: Vec<u8> = (0..2 * MIB as u32).flat_map(u32::to_le_bytes).collect();
    expected[MIB..3 * MIB].fill(0);
    fs::write(&image, &expected).unwrap();

    let export = Export::start(&cluster, &[]);
    let socket = fs::metadata(cluster.path("disk.sock")).unwrap();
    assert_eq!(socket.permissions().mode() & 0o077, 0);
    let info: Value = serde_json::from_slice(&client("nbdinfo", &["--json", &export.uri])).unwrap();
    for ability in ["can_flush", "can_fua", "can_trim", "can_zero", "can_multi_conn"] {
        assert_eq!(info["exports"][0][ability], true, "{ability}");
    }
    client("nbdcopy", &["--flush", &image, &export.uri]);
    client("qemu-img", &["compare", "-f", "raw", "-F", "raw", &image, &export.uri]);
    expected.reverse();
    fs::write(&image, &expected).unwrap();
    client("qemu-img", &["convert", "-n", "-f", "raw", "-O", "raw", &image, &export.uri]);
    let changed = export.io(&["write -f -P 7 1001 77", "discard 1M 64k", "write -z 3000 9000"]);
    assert!(changed.status.success(), "{}", describe(&changed));
    expected[1001..1078].fill(7);
    expected[MIB..MIB + (64 << 10)].fill(0);
    expected[3000..12_000].fill(0);
    export.stop();

    cluster.stop();
    cluster.start(&[]);
    let volumes = cluster.json(&["volume", "ls", &data]).remove(0);
    let disk = &volumes["volumes"][1];
    assert_eq!((&disk["name"], &disk["size_bytes"]), (&json!("disk"), &json!(8 * MIB)));
    let reader = Export::start(&cluster, &["--read-only", "--listen", "127.0.0.1:0"]);
    assert!(reader.contents() == expected);
    assert!(!reader.io(&["write 0 512"]).status.success());
    assert_eq!(fs::read_to_string(cluster.path("mnt/file")).unwrap(), "not on the raw volume");

    assert_rejected(
        &["volume", "create", &data, "disk", "--size", "1MiB"],
        1,
        "volume disk exists",
    );
    assert_rejected(&["volume", "create", &data, "odd", "--size", "1000"], 2, "multiple of 512");
    assert_rejected(&["volume", "export", &data, "main"], 1, "is a file system");
    // The volume does not exist, so nothing listens even if the address were accepted.
    assert_rejected(&["volume", "export", &data, "none", "--listen", "0.0.0.0:0"], 2, "no TLS");
    assert_rejected(&["volume", "export", &data, "none"], 1, "there is no volume \"none\"");
}

#[test]
fn snapshot_keeps_its_contents() {
    let cluster = cluster_with_disk(&[]);
    let take = ["snapshot", "create", &cluster.text("data"), "old", "--volume", "disk"];
    let writer = Export::start(&cluster, &[]);
    assert!(writer.io(&["write -P 1 0 8k"]).status.success());
    cluster.run(&take);
    assert_rejected(&take, 1, "exists");

    assert!(writer.io(&["write -P 2 0 4k", "discard 4k 4k"]).status.success());
    let old = Export::start(&cluster, &["--snapshot", "old", "--listen", "unix:old.sock"]);
    assert!(old.contents()[..8192] == [1; 8192]);
    assert!(!old.io(&["write 0 512"]).status.success());
    assert!(writer.contents()[..8192] == [[2; 4096], [0; 4096]].concat());

    let listed = || cluster.json(&["volume", "ls", take[2]])[0]["volumes"][1]["snapshots"].clone();
    assert_eq!(listed(), json!(["old"]));
    let (data, revert) = (take[2], [&["snapshot", "revert"], &take[2..]].concat());
    assert_rejected(&revert, 1, "has a writer");
    assert_rejected(&["volume", "delete", data, "disk", "--with-snapshots"], 1, "has a writer");
    writer.stop();
    cluster.run(&["snapshot", "create", data, "new", "--volume", "disk"]);
    let diff = cluster.run(&["snapshot", "diff", data, "old", "new", "--volume", "disk"]);
    assert_eq!(String::from_utf8_lossy(&diff.stdout), "M 0 4096\n- 4096 4096\n");
    cluster.run(&["volume", "clone", data, "disk", "copy"]);
    cluster.run(&revert);
    assert!(Export::start(&cluster, &["--read-only"]).contents()[..8192] == [1; 8192]);

    cluster.run(&["volume", "delete", data, "disk", "--with-snapshots"]);
    cluster.run(&["volume", "clone", data, "copy", "disk"]);
    let reader = Export::start(&cluster, &["--read-only"]);
    assert!(reader.contents()[..8192] == [[2; 4096], [0; 4096]].concat());
}

#[test]
fn real_time_one_writer_at_a_time() {
    let cluster = cluster_with_disk(&["--lease", "3s", "--processes"]);
    // Only the servers start again, so no mount can fence the first writer.
    cluster.stop();
    let _servers = ["coordinator-1", "block-11", "block-12", "block-13"].map(|name| {
        let role = name.split('-').next().unwrap();
        let mut command = cluster.launcher.role_command(role, &format!("data/run/{name}"));
        Process::spawn(&mut command).unwrap()
    });
    let mut first = Export::start(&cluster, &[]);
    assert!(first.io(&["write -P 1 0 4k"]).status.success());
    let (data, socket) = (cluster.text("data"), format!("unix:{}", cluster.text("second.sock")));
    let name = format!("writer, process {}", first.process.id());
    assert_rejected(&["volume", "export", &data, "disk", "--listen", &socket], 1, &name);

    let mut connection = connect(&cluster.path("disk.sock"));
    let frozen = Frozen::new(first.process.id());
    // The first export finds this write of 8 KiB at offset 0 when it continues.
    let header = [&b"\x25\x60\x95\x13\0\0\0\x01"[..], &[0; 16], &8192_u32.to_be_bytes()].concat();
    connection.write_all(&[header, vec![3; 8192]].concat()).unwrap();
    let second = Export::start(&cluster, &["--listen", &socket]);
    assert!(second.io(&["write -P 2 4k 4k"]).status.success());
    drop(frozen);
    assert_eq!(first.exit_code(), Some(1));
    assert!(second.contents()[..8192] == [[1; 4096], [2; 4096]].concat());
}

#[test]
fn real_time_export_and_worker_outlast_an_outage() {
    let cluster = cluster_with_disk(&["--processes", "--lease", "2s"]);
    let export = Export::start(&cluster, &[]);
    let worker_sessions = || -> Vec<u64> {
        let status = cluster.status();
        let workers = status["workers"].as_array().unwrap().iter();
        workers.map(|worker| worker["session"].as_u64().unwrap()).collect()
    };
    let before = worker_sessions();
    assert_eq!(before.len(), 2);
    let mut connection = connect(&cluster.path("disk.sock"));
    fs::write(cluster.path("mnt/text"), "word\n").unwrap();

    let servers = ["coordinator-1", "block-11", "block-12", "block-13"];
    let frozen = servers.map(|name| Frozen::new(cluster.pid(name)));
    // A write of 4 KiB at offset 0, with forced unit access.
    let header = [&b"\x25\x60\x95\x13\0\x01\0\x01"[..], &[0; 16], &4096_u32.to_be_bytes()].concat();
    connection.write_all(&[header, vec![5; 4096]].concat()).unwrap();
    std::thread::sleep(Duration::from_secs(6));
    drop(frozen);

    let mut reply = [1; 16];
    connection.read_exact(&mut reply).unwrap();
    assert_eq!(reply[4..8], [0; 4], "the error code");
    assert!(export.contents()[..4096] == [5; 4096]);
    cluster.run(&["mr", "run", "wordcount", &cluster.text("mnt/text"), &cluster.text("mnt/words")]);
    assert_eq!(worker_sessions(), before);
    export.stop();
}

#[test]
fn stopped_clients_do_not_block_another() {
    let cluster = cluster_with_disk(&[]);
    let _export = Export::start(&cluster, &[]);
    let read = |length: usize| {
        [&b"\x25\x60\x95\x13"[..], &[0; 20], &(length as u32).to_be_bytes()].concat()
    };
    // Together they ask for 160 MiB, and receive only the start of the first reply.
    let mut stopped = [(); 4].map(|()| connect(&cluster.path("disk.sock")));
    for client in &mut stopped {
        client.write_all(&read(8 * MIB).repeat(5)).unwrap();
        client.read_exact(&mut [0; 16]).unwrap();
    }
    let mut other = connect(&cluster.path("disk.sock"));
    other.write_all(&read(4096)).unwrap();
    other.read_exact(&mut [0; 16 + 4096]).unwrap();
    // The export has not made room by closing a connection.
    for client in &mut stopped {
        client.read_exact(&mut vec![0; 8 * MIB + 16]).unwrap();
    }
}
