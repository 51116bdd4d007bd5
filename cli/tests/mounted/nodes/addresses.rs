//! A cluster whose machines all get new addresses.

use std::fs;

use super::{
    disk_commands::{rejected, run},
    machines::{Machines, write_synced},
};

#[test]
fn whole_cluster_moves_to_new_addresses() {
    let mut cluster = Machines::new();
    cluster.init("a", &[]);
    cluster.start("a");
    for (name, number) in [("b", 2), ("c", 3)] {
        cluster.join(name, number, &cluster.token("a", "coordinator,block,worker", 1));
        cluster.start(name);
    }
    run(&cluster, &format!("join @client {} --name client", cluster.token("a", "mount", 1)));
    run(&cluster, "health @a --wait");
    run(&cluster, "mount @client @mnt --detach");
    write_synced(&cluster.path("mnt/file"), "synced").unwrap();
    run(&cluster, "umount @mnt");
    rejected(&cluster, "node set @client --coordinator 9=127.0.0.1:1", 2, "no coordinator 9");

    let names = ["a", "b", "c"];
    // In the second move, each machine gets the address of another.
    for hosts in [[11, 12, 13], [12, 13, 11]] {
        let hosts = hosts.map(|number| cluster.host(number));
        let flags = [0, 1, 2]
            .map(|it| format!("--coordinator {}={}:{}", it + 1, hosts[it], cluster.port()));
        let all = flags.join(" ");
        for name in names {
            cluster.stop(name);
        }
        rejected(&cluster, &format!("node set @a {all}"), 2, "cannot be at both");
        for (name, host) in names.iter().zip(&hosts) {
            run(&cluster, &format!("node set @{name} --advertise {host} {all}"));
        }
        for notifications in names.map(|name| cluster.spawn(name)) {
            while !notifications.receive().unwrap().contains("STATUS=running") {}
        }
        run(&cluster, "health @a --wait");
        // The client learns of the others from the replicated addresses.
        assert_eq!(run(&cluster, &format!("node set @client {}", flags[0]))["changed"], true);
        run(&cluster, "mount @client @mnt --detach");
        for leader in [2, 3] {
            run(&cluster, &format!("raft transfer @a {leader}"));
            run(&cluster, "sessions @client");
        }
        assert_eq!(fs::read_to_string(cluster.path("mnt/file")).unwrap(), "synced");
        run(&cluster, "umount @mnt");
    }
}
