//! Block servers that stop, die or freeze. Most tests use a lease that outlasts them.

use std::{
    fs,
    io::{Seek as _, Write as _},
    process::Command,
};

use crate::{
    harness::{Cluster, Frozen, eventually},
    timers::ENDLESS_LEASE,
};

fn wait_until(what: &str, mut condition: impl FnMut() -> Option<()>) {
    eventually(|| condition().ok_or_else(|| format!("waiting until {what}")));
}

fn start() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--lease", ENDLESS_LEASE]);
    cluster
}

fn state_of_first_server(cluster: &Cluster) -> String {
    cluster.status()["block_servers"][0]["state"].as_str().unwrap().to_owned()
}

#[test]
fn stopped_and_killed_servers_leave_their_chains_before_the_lease_ends() {
    let cluster = start();
    for signal in ["-TERM", "-KILL"] {
        let server = cluster.pid("block-11");
        let stat = fs::read_to_string(format!("/proc/{server}/stat")).unwrap();
        // The supervisor would start the server again.
        let supervisor = Frozen::new(stat.split(' ').nth(3).unwrap().parse().unwrap());
        assert!(
            Command::new("kill").args([signal, &server.to_string()]).status().unwrap().success()
        );
        wait_until("the server is down", || {
            (state_of_first_server(&cluster) == "down").then_some(())
        });
        let mut file = fs::File::create(cluster.path("mnt/large")).unwrap();
        file.write_all(&vec![1; 1 << 20]).unwrap();
        file.sync_all().unwrap();
        drop(supervisor);
        wait_until("the server is back", || {
            let row = &cluster.status()["block_servers"][0];
            (row["state"] == "up" && row["missing_groups"] == 0).then_some(())
        });
    }
    cluster.stop();
}

#[test]
fn syncs_continue_while_a_server_is_frozen() {
    let cluster = start();
    let mut file = fs::File::create(cluster.path("mnt/log")).unwrap();
    let mut append = || {
        file.write_all(&[1; 100]).unwrap();
        file.sync_all().unwrap();
    };
    // Only a commit on the quorum writes the data to a replica's file.
    wait_until("the journal has replicas", || {
        append();
        let replica = fs::read(cluster.path("data/block-11/journals/0")).ok()?;
        replica.windows(100).any(|bytes| bytes == [1; 100]).then_some(())
    });
    let frozen = Frozen::new(cluster.pid("block-11"));
    (0..100).for_each(|_| append());
    let mut large = fs::File::create(cluster.path("mnt/large")).unwrap();
    let mut content = Vec::new();
    for (byte, length) in [(2, 128 << 10), (3, 1 << 20), (4, 5 << 20), (5, 200 << 10)] {
        content.resize(content.len().max(length), 0);
        content[..length].fill(byte);
        large.rewind().unwrap();
        large.write_all(&content[..length]).unwrap();
        large.sync_all().unwrap();
    }
    assert_eq!(state_of_first_server(&cluster), "up");
    drop((frozen, file, large));
    cluster.mount_second();
    assert!(fs::read(cluster.path("mnt2/large")).unwrap() == content);
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.stop();
}

#[test]
fn journal_on_four_of_six_survives_a_zone_and_is_recovered() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    let (data, config) = (cluster.text("data"), cluster.path("data/run/six.toml"));
    for (verb, server, zone) in [("set", 11, "a"), ("set", 12, "b"), ("set", 13, "c")]
        .into_iter()
        .chain([("add", 14, "a"), ("add", 15, "b"), ("add", 16, "c")])
    {
        cluster.run(&["server", verb, &data, &server.to_string(), "--domain", zone]);
    }
    let client = fs::read_to_string(cluster.path("data/run/client.toml")).unwrap();
    fs::write(&config, client + "\n[cache]\njournal = \"4of6\"\n").unwrap();
    let mounted =
        cluster.json(&["mount", config.to_str().unwrap(), &cluster.text("mnt2"), "--detach"]);
    let (mut file, mut written) = (fs::File::create(cluster.path("mnt2/log")).unwrap(), Vec::new());
    let mut append = |byte: u8| {
        file.write_all(&[byte; 100]).unwrap();
        file.sync_all().unwrap();
        written.extend([byte; 100]);
    };
    let has_replica = |server: u64, byte: u8| {
        let replica = fs::read(cluster.path(&format!("data/block-{server}/journals/0")));
        replica.unwrap_or_default().windows(100).any(|bytes| bytes == [byte; 100])
    };
    wait_until("the journal has six replicas", || {
        append(1);
        (11..=16).all(|server| has_replica(server, 1)).then_some(())
    });
    let zone = [11, 14].map(|server| Frozen::new(cluster.pid(&format!("block-{server}"))));
    (0..10).for_each(|_| append(2));
    assert!([12, 13, 15, 16].into_iter().all(|server| has_replica(server, 2)));
    cluster.crash_second(mounted[0]["pid"].as_u64().unwrap() as u32);
    assert!(fs::read(cluster.path("mnt/log")).unwrap() == written);
    drop(zone);
}
