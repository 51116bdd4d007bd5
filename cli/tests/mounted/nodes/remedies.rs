//! The problems of a cluster that `init` and `join` have set up, and their remedies.

use std::{fs, path::PathBuf, process::Command};

use super::machines::Machines;
use crate::{
    harness::{assert_rejected, describe, eventually, kill, plumeria},
    remedy_table::{
        self, Row, Site,
        Step::{Do, Run},
        await_healthy, shell,
    },
};

/// Machines named `a`, `b` and so on. `health` runs on `a`.
struct Nodes {
    /// What the test has mounted. Dropped first, so that the scratch directory can be deleted.
    mounts: Vec<Mounted>,
    machines: Machines,
}

struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = launcher::detach(&self.0);
    }
}

impl Site for Nodes {
    fn cluster(&self) -> String {
        self.machines.text("a")
    }

    /// Stands in for systemd.
    fn execute(&mut self, command: &str, machine: Option<&str>) -> (Option<i32>, String) {
        let machine = machine.unwrap_or("a");
        if command != "systemctl restart plumeria" {
            return shell(command, &self.machines.text(machine));
        }
        if self.machines.launcher.process_id(machine).is_ok() {
            self.machines.stop(machine);
        }
        self.machines.start(machine);
        (Some(0), String::new())
    }
}

impl Nodes {
    /// Runs a shell command in the scratch directory, with `a` as the default cluster.
    fn try_sh(&self, command: &str) -> Result<(), String> {
        let command = format!("cd {} && {command}", self.machines.text(""));
        let (code, output) = shell(&command, &self.cluster());
        (code == Some(0)).then_some(()).ok_or(format!("{command}: {output}"))
    }

    fn sh(&self, command: &str) {
        self.try_sh(command).unwrap();
    }

    fn add(&mut self, name: &str, number: u8, roles: &str) {
        self.machines.join(name, number, &self.machines.token("a", roles, 1));
        self.machines.start(name);
    }

    /// Restarts `c` with an empty directory in the place of `dir`.
    fn lose_disk(&mut self, dir: &str) {
        self.machines.stop("c");
        self.sh(&format!("rm -r c/{dir} && mkdir c/{dir}"));
        self.machines.start("c");
    }

    fn mount(&mut self, arguments: &str, path: &str) {
        self.sh(&format!("mkdir -p {path} && mount {arguments} {path}"));
        self.mounts.push(Mounted(self.machines.path(path)));
    }

    /// Creates empty files on the file system at `path` until it has no inode left.
    fn use_up_inodes(&self, path: &str) {
        let other = self.machines.path(path).join("other");
        fs::create_dir(&other).unwrap();
        let create = |number: u32| fs::File::create(other.join(number.to_string())).is_ok();
        assert!(!(0..1000).all(create));
        let warning = format!("/{path}.* on a) has used .*% of its inodes");
        eventually(|| self.try_sh(&format!("(plumeria health; true) | grep '{warning}'")));
    }

    fn expect_no_room(&self, command: &str) {
        let refusal = self.try_sh(command).expect_err(command);
        assert!(refusal.contains("MiB of space would be lacking"), "{refusal}");
    }

    /// Keeps `b` from storing a new certificate, while its current one is fresh.
    fn make_certificates_read_only(&mut self) {
        self.sh("plumeria cert renew b");
        self.mount("--bind -o ro b/tls", "b/tls");
    }
}

const SERVERS: &[Row<Nodes>] = &[
    Row {
        cause: |it| it.machines.stop("c"),
        problems: &[("server_down", &[Run("systemctl restart", 0)])],
    },
    Row {
        cause: |it| it.machines.stop("c"),
        problems: &[(
            "under_replicated",
            &[Do("bring the other block servers back", |it| it.machines.start("c"))],
        )],
    },
    Row {
        cause: |it| {
            it.sh("plumeria node maintain a c --timeout 2m");
            assert_rejected(&["raft", "remove", &it.cluster(), "2"], 1, "node 3 is in maintenance");
        },
        problems: &[("maintenance", &[Run("node resume", 0)])],
    },
    Row {
        cause: |it| it.lose_disk("block"),
        problems: &[("disk_missing", &[Run("disk replace", 0)])],
    },
    Row {
        cause: |it| it.lose_disk("coordinator"),
        problems: &[("disk_missing", &[Run("disk replace", 0)])],
    },
    Row {
        cause: |it| it.sh("plumeria raft remove a 3"),
        problems: &[("coordinator_missing", &[Run("raft add", 0)])],
    },
    Row {
        cause: |it| {
            // Coordinator 3 moves, and only the commands on `a` know where to.
            let [old, new] = [3, 9].map(|number| it.machines.host(number));
            it.sh("plumeria raft transfer a 1");
            it.sh(&format!("sed -i s/{old}:/{new}:/ c/coordinator-3.toml"));
            // A seed, because the running node may rewrite its stored list at any time.
            let port = it.machines.port();
            let seed = format!("[[coordinators]]\nnode = 3\naddress = \"{new}:{port}\"");
            it.sh(&format!("echo '{seed}' >> a/client.toml"));
            kill(it.machines.child("c", "coordinator"));
        },
        problems: &[("coordinator_lagging", &[Run("raft add", 0)])],
    },
    Row {
        cause: |it| {
            it.sh("cp c/block-301.toml kept && echo broken >> c/block-301.toml");
            kill(it.machines.child("c", "block"));
        },
        problems: &[(
            "server_restarting",
            &[Do("correct that", |it| it.sh("cp kept c/block-301.toml")), Run("systemctl", 0)],
        )],
    },
    Row {
        cause: |it| {
            let (original, other) = (it.machines.host(3), it.machines.host(5));
            it.machines.stop("c");
            it.sh(&format!("cp -a c copy && sed -i '/^listen/s/=.*:/= \"{other}:/' copy/*.toml"));
            it.sh(&format!(
                "sed -i 's|/c/|/copy/|' copy/*.toml && grep -q {original} copy/node.toml"
            ));
            it.machines.start("c");
            await_healthy(&it.cluster());
            it.machines.spawn("copy");
        },
        problems: &[("clone_refused", &[Do("stop the copy", |it| it.machines.stop("copy"))])],
    },
    Row {
        cause: |it| {
            it.mount("-t tmpfs -o size=700m tmpfs", "small");
            it.sh("plumeria disk add b small --timeout 2m");
            await_healthy(&it.cluster());
            // The new server allocates space at the same time, so an attempt can fail.
            let size = "$(($(df -k --output=avail small | tail -n 1) - 8192))k";
            let fill = format!("fallocate -l {size} small/other");
            eventually(|| it.try_sh(&fill));
        },
        problems: &[(
            "disk_full",
            &[
                Run("volume ls", 0),
                Do("remove other programs' files", |it| it.sh("rm small/other")),
            ],
        )],
    },
    Row {
        cause: |it| it.machines.stop("c"),
        problems: &[(
            "server_down",
            &[Do("join another", |it| it.add("d", 4, "coordinator,block")), Run("node remove", 0)],
        )],
    },
    Row {
        cause: |it| {
            it.machines.stop("d");
            // The removal is refused until the cluster sees that the machine is down.
            eventually(|| it.try_sh("plumeria node remove a 4"));
        },
        problems: &[(
            "coordinator_missing",
            &[Run("token create", 0), Do("join another", |it| it.add("e", 6, "coordinator,block"))],
        )],
    },
];

#[test]
fn remedies_restore_the_servers() {
    let mut nodes = Nodes { mounts: Vec::new(), machines: Machines::new() };
    nodes.machines.init("a", &["--no-worker"]);
    nodes.machines.start("a");
    nodes.add("b", 2, "coordinator,block");
    nodes.add("c", 3, "coordinator,block");
    await_healthy(&nodes.cluster());
    remedy_table::run(&mut nodes, SERVERS);
}

/// One machine with one copy. Its coordinator, its disk `large` and that disk's fast half `ssd` each have
/// a file system with few inodes.
const SMALL_DISKS: &[Row<Nodes>] = &[
    Row {
        cause: |it| it.use_up_inodes("large"),
        problems: &[("disk_full", &[Do("without inodes", |it| it.sh("rm -r large/other"))])],
    },
    Row {
        cause: |it| it.use_up_inodes("ssd"),
        problems: &[("disk_full", &[Do("without inodes", |it| it.sh("rm -r ssd/other"))])],
    },
    Row {
        cause: |it| it.use_up_inodes("a/coordinator"),
        problems: &[(
            "coordinator_disk_full",
            &[Do("without inodes", |it| it.sh("rm -r a/coordinator/other"))],
        )],
    },
    Row {
        cause: |it| {
            it.use_up_inodes("ssd");
            kill(it.machines.child("a", "block"));
            eventually(|| {
                let summary =
                    remedy_table::problem(&it.cluster(), "server_restarting")?.to_string();
                summary.contains("free inode").then_some(()).ok_or(summary)
            });
        },
        problems: &[("server_restarting", &[Do("correct that", |it| it.sh("rm -r ssd/other"))])],
    },
    Row {
        cause: |it| {
            it.sh(
                "plumeria mount a mnt --detach && head -c 250M /dev/zero | tr '\\0' x > mnt/file",
            );
            it.sh("plumeria umount mnt");
            it.mount("-t tmpfs -o size=520m tmpfs", "small");
            it.expect_no_room("plumeria disk replace a large --with small");
            it.sh("[ -z \"$(ls small)\" ] && plumeria disk add a small --timeout 2m");
            it.expect_no_room("plumeria disk remove a large");
            it.expect_no_room("plumeria server drain a 101");
            it.expect_no_room("plumeria volume replicas a 2");

            // The room is gone after the drain has begun.
            it.sh("plumeria server rates a --repair 10kB/s && mount -o remount,size=900m small");
            it.sh("plumeria server drain a 101 --no-wait");
            it.sh("mount -o remount,size=520m small && plumeria server rates a --repair default");
        },
        problems: &[("repair_paused", &[Run("server undrain", 0)])],
    },
];

#[test]
fn remedies_make_room_on_small_disks() {
    let mut nodes = Nodes { mounts: Vec::new(), machines: Machines::new() };
    for path in ["large", "ssd"] {
        nodes.mount("-t tmpfs -o size=1g,nr_inodes=400 tmpfs", path);
    }
    let [disk, fast] = ["large", "ssd"].map(|name| nodes.machines.text(name));
    nodes.machines.init("a", &["--replicas", "1", "--no-worker", "--disk", &disk, "--fast", &fast]);
    nodes.mount("-t tmpfs -o size=1g,nr_inodes=400,mode=700 tmpfs", "a/coordinator");
    nodes.machines.start("a");
    await_healthy(&nodes.cluster());
    remedy_table::run(&mut nodes, SMALL_DISKS);
}

const CERTIFICATES: &[Row<Nodes>] = &[
    // The cluster starts with a CA that lasts one day.
    Row { cause: |_| {}, problems: &[("ca_expiring", &[Run("cert replace-ca", 0)])] },
    Row {
        cause: |it| {
            it.make_certificates_read_only();
            // The command stops waiting for `b`, and the replacement continues.
            plumeria(&["cert", "replace-ca", &it.cluster(), "--timeout", "3s"]);
        },
        problems: &[(
            "ca_replacement_stalled",
            &[Run("cert renew", 1), Do("correct what it reports", |it| it.mounts.clear())],
        )],
    },
    Row {
        cause: Nodes::make_certificates_read_only,
        problems: &[
            ("certificate_expiring", &[Run("cert renew", 1)]),
            (
                "certificate_expiring",
                &[Do("correct what it reports", |it| it.mounts.clear()), Run("cert renew", 0)],
            ),
        ],
    },
];

#[test]
fn real_time_remedies_renew_the_certificates() {
    let mut nodes = Nodes { mounts: Vec::new(), machines: Machines::new() };
    let [certificate, key] = ["ca.pem", "ca.key"].map(|name| nodes.machines.text(name));
    let mut openssl = Command::new("openssl");
    openssl
        .args(["req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=Test", "-days", "1"]);
    openssl.args(["-addext", "keyUsage=keyCertSign", "-keyout", &key, "-out", &certificate]);
    let output = openssl.output().unwrap();
    assert!(output.status.success() && fs::exists(&key).unwrap(), "{}", describe(&output));
    let own_ca = ["--ca-cert", &certificate, "--ca-key", &key, "--cert-lifetime", "40s"];
    let small = ["--replicas", "1", "--no-worker"];
    nodes.machines.init("a", &[&own_ca[..], &small].concat());
    nodes.machines.start("a");
    nodes.add("b", 2, "block");
    remedy_table::run(&mut nodes, CERTIFICATES);
}

pub(crate) fn codes() -> Vec<&'static str> {
    [SERVERS, SMALL_DISKS, CERTIFICATES].map(remedy_table::codes).concat()
}
