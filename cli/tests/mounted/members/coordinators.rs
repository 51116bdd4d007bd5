//! Replaces every coordinator under load, then restarts the cluster on its original files.

use std::{
    cell::Cell,
    fs,
    io::Write as _,
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use super::processes::{Processes, column, is_healthy};
use crate::{
    harness::{assert_rejected, describe, plumeria},
    timers::lease,
};

const SERVERS: &str = "replicas = 2\nservers = [11, 12]";
const SHARDS: &str = "lock_shards = 2";

/// Ends the load also when an assertion fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Creates and syncs files until `stop` is set. Returns their number.
fn write_files(dir: &Path, stop: &AtomicBool) -> usize {
    let write = |number: &usize| {
        let mut file = fs::File::create(dir.join(number.to_string())).unwrap();
        write!(file, "{number}").unwrap();
        file.sync_all().unwrap();
        std::thread::sleep(Duration::from_millis(20));
    };
    (0..).take_while(|_| !stop.load(Relaxed)).inspect(write).count()
}

fn configure_joiner(processes: &mut Processes, name: &str, node: u64, seed: u64, shards: &str) {
    processes.seeds = vec![(seed, processes.socket(&format!("c{seed}")))];
    let listen = processes.socket(name);
    let keys = format!("node = {node}\njoining = true\nlisten = {listen:?}\n{SERVERS}");
    processes.configure(name, &keys, shards);
}

fn replace(processes: &mut Processes, admin: &str, old: u64) {
    let (new, name) = (old + 3, format!("c{}", old + 3));
    // The only seed is the coordinator that leaves.
    configure_joiner(processes, &name, new, old, SHARDS);
    processes.run(&name);
    let (cluster, address) = (&processes.cluster, processes.socket(&name));
    cluster.run(&["raft", "add", admin, &new.to_string(), "--address", &address]);
    cluster.run(&["raft", "remove", admin, &old.to_string()]);
    processes.kill(&format!("c{old}"));
}

/// Waits until the mount's lease has been extended, which its renewal thread does.
fn await_renewal(processes: &Processes, admin: &str) {
    let previous = Cell::new(u64::MAX);
    processes.await_status(admin, |status| {
        let left = status["mounts"][0]["lease_left_ms"].as_u64().unwrap();
        left > previous.replace(left)
    });
}

#[test]
fn every_coordinator_is_replaced_under_load() {
    let mut processes = Processes::new();
    processes.seeds = (1..=3).map(|node| (node, processes.socket(&format!("c{node}")))).collect();
    let (admin, mount) = (processes.client("admin.toml"), processes.client("mount.toml"));
    for node in 1..=3 {
        processes.configure(&format!("c{node}"), &format!("node = {node}\n{SERVERS}"), SHARDS);
        processes.run(&format!("c{node}"));
    }
    for name in ["b11", "b12", "w21"] {
        let keys = format!("node = {}\nlisten = {:?}", &name[1..], processes.socket(name));
        processes.start(name, &keys);
    }
    processes.mount(&mount);
    let before = processes.await_status(&admin, |status| {
        is_healthy(status) && column(status, "registered", "node").contains(&"/workers/21".into())
    });
    assert_eq!(
        (&before["lease_ms"], &before["lock_shards"]),
        (&(lease().as_secs() * 1000).into(), &2.into())
    );

    let (mnt, stop) = (processes.cluster.path("mnt"), AtomicBool::new(false));
    let written = std::thread::scope(|scope| {
        let load = scope.spawn(|| write_files(&mnt, &stop));
        let stop = StopOnDrop(&stop);
        (1..=3).for_each(|old| replace(&mut processes, &admin, old));
        // Moving a lock group takes calls between the shards' new leaders.
        processes.cluster.run(&["locks", "move", &admin, "1", "1"]);
        await_renewal(&processes, &admin);
        drop(stop);
        load.join().unwrap()
    });
    let after = processes.await_status(&admin, is_healthy);
    assert_eq!(column(&after, "coordinators", "node"), [4, 5, 6]);
    for table in ["mounts", "workers"] {
        assert_eq!(column(&after, table, "session"), column(&before, table, "session"));
        assert_eq!(column(&after, table, "state"), ["live"]);
    }
    assert_rejected(&["raft", "transfer", &admin, "1"], 1, "the voters are 4, 5, 6");
    wrong_coordinators_are_refused(&mut processes);

    processes.unmount();
    let names = ["w21", "b11", "b12", "c4", "c5", "c6"];
    names.iter().for_each(|name| processes.kill(name));
    names.iter().for_each(|name| processes.run(name));
    processes.mount(&mount);
    for number in 0..written {
        assert_eq!(fs::read_to_string(mnt.join(number.to_string())).unwrap(), number.to_string());
    }
    processes.await_status(&admin, |status| column(status, "workers", "state") == ["live"]);
    processes.unmount();
    status_names_the_members_that_are_down(&mut processes, &admin);
}

fn wrong_coordinators_are_refused(processes: &mut Processes) {
    configure_joiner(processes, "copy", 5, 4, SHARDS);
    processes.run("copy");
    let running = format!("coordinator 5 is already running at {}", processes.socket("c5"));
    processes.assert_refused("copy", &running);
    configure_joiner(processes, "c7", 7, 4, "");
    processes.run("c7");
    processes.assert_refused("c7", "the cluster has 2");
}

fn status_names_the_members_that_are_down(processes: &mut Processes, admin: &str) {
    processes.kill("c5");
    processes.await_status(admin, |status| status["health"].to_string().contains("c5.sock"));
    processes.kill("c6");
    // The survivor may be a leader that has yet to notice.
    crate::harness::eventually(|| {
        let output = plumeria(&["status", admin, "--timeout", "1s", "--json"]);
        let text = describe(&output);
        let names_both = text.contains("c5.sock") && text.contains("c6.sock");
        if output.status.code() == Some(3) && names_both { Ok(()) } else { Err(text) }
    });
}
