//! CephFS with three copies: a monitor, three storage daemons, a metadata server and FUSE mounts, as
//! processes.
//!
//! Settings are the defaults, except for those that a cluster on one machine needs.

use std::{
    fmt::Write as _,
    fs,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use launcher::{Launcher, Process};

use crate::network::{Host, Network, wait_for};

const PROGRAMS: [&str; 6] = ["ceph", "ceph-mon", "ceph-osd", "ceph-mds", "ceph-fuse", "monmaptool"];
const CONFIG_FILE: &str = "data/ceph.conf";
/// Any identifier will do, because each cluster has its own network.
const CLUSTER_ID: &str = "5eb1a000-0000-4000-8000-0000000000ff";
const MONITOR_PORT: u16 = 3300;
/// The size of the sparse file of each storage daemon.
const STORE_BYTES: u64 = 16 << 30;
/// With the default of 4 GiB, the daemons would take the memory of the other systems.
const STORE_MEMORY_BYTES: u64 = 1 << 30;
/// The pools, with their numbers of placement groups.
const POOLS: [(&str, &str); 2] = [("metadata", "8"), ("data", "32")];

/// Fails with the remedy if CephFS cannot run on this machine.
pub(crate) fn check_available() -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "its network namespace needs root");
    for program in PROGRAMS {
        let found = Command::new(program).arg("--version").output();
        found.ok().with_context(|| format!("{program} is missing; `make bench` installs it"))?;
    }
    Ok(())
}

/// The installed version, such as `16.2.15`.
pub(crate) fn version() -> Option<String> {
    let output = Command::new("ceph-fuse").arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().find(|word| word.contains('.')).map(str::to_owned)
}

/// Starts the monitor and the metadata server on the first server host, and a storage daemon on each.
pub(super) fn start(launcher: &mut Launcher, network: &Network) -> Result<()> {
    let (data, config) = (launcher.path("data"), launcher.path(CONFIG_FILE));
    let hosts = network.servers();
    let first = hosts[0];
    let addresses = format!("[v2:{}:{MONITOR_PORT}]", first.address);
    fs::write(&config, configuration(&data, &addresses, &hosts)?)?;
    let ceph = |arguments: &[&str]| output_of(command(&first, "ceph", &config).args(arguments));

    let map = data.join("monitors");
    let mut create_map = command(&first, "monmaptool", &config);
    output_of(
        create_map.args(["--create", "--fsid", CLUSTER_ID, "--addv", "a", &addresses]).arg(&map),
    )?;
    let daemon = |host: &Host, kind: &str, id: &str| {
        fs::create_dir_all(data.join(format!("{kind}.{id}")))?;
        let mut daemon = command(host, &format!("ceph-{kind}"), &config);
        daemon.args(["--id", id]);
        anyhow::Ok(daemon)
    };
    output_of(daemon(&first, "mon", "a")?.args(["--mkfs", "--monmap"]).arg(&map))?;
    launcher.start("monitor", daemon(&first, "mon", "a")?.arg("-f"))?;

    for (number, host) in hosts.iter().enumerate() {
        let (id, uuid) =
            (number.to_string(), format!("5eb1a000-0000-4000-8000-{:012}", number + 1));
        ceph(&["osd", "new", &uuid, &id])?;
        output_of(daemon(host, "osd", &id)?.args(["--mkfs", "--osd-uuid", &uuid]))?;
        launcher.start(&format!("storage-{id}"), daemon(host, "osd", &id)?.arg("-f"))?;
    }
    // A pool that is created earlier would accept writes with two copies.
    let all_up = format!("{} up", hosts.len());
    wait_for("Ceph's storage daemons", || Ok(ceph(&["osd", "stat"])?.contains(&all_up)))?;
    for (name, groups) in POOLS {
        ceph(&["osd", "pool", "create", name, groups])?;
    }
    ceph(&["fs", "new", "bench", POOLS[0].0, POOLS[1].0])?;
    launcher.start("metadata", daemon(&first, "mds", "m")?.arg("-f"))?;
    wait_for("Ceph's metadata server", || Ok(ceph(&["mds", "stat"])?.contains("up:active")))
}

fn configuration(data: &Path, monitor: &str, hosts: &[Host]) -> Result<String> {
    let (data, first) = (data.display(), hosts[0].address);
    let mut text = format!(
        "[global]
fsid = {CLUSTER_ID}
mon_host = {monitor}
ms_bind_msgr1 = false
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
run_dir = {data}
crash_dir = {data}
admin_socket = \"\"
log_file = {data}/$name.log
mon_cluster_log_file = {data}/cluster.log
mon_data = {data}/$name
osd_data = {data}/$name
mds_data = {data}/$name
osd_pool_default_pg_autoscale_mode = off
osd_crush_chooseleaf_type = 0
osd_memory_target = {STORE_MEMORY_BYTES}
bluestore_block_size = {STORE_BYTES}
[mds]
public_addr = {first}
"
    );
    for (number, Host { address, .. }) in hosts.iter().enumerate() {
        writeln!(text, "[osd.{number}]\npublic_addr = {address}\ncluster_addr = {address}")?;
    }
    Ok(text)
}

fn command(host: &Host, program: &str, config: &Path) -> Command {
    let mut command = host.command(program);
    command.env("CEPH_CONF", config);
    command
}

fn output_of(command: &mut Command) -> Result<String> {
    let output =
        command.stdin(Stdio::null()).output().with_context(|| format!("start {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Starts a mount's daemon on `host`. The mount appears shortly afterwards.
pub(super) fn mount(launcher: &Launcher, host: &Host, path: &Path, log: &Path) -> Result<Process> {
    let mut command = command(host, "ceph-fuse", &launcher.path(CONFIG_FILE));
    Ok(Process::start(command.arg("-f").arg(path), log)?)
}
