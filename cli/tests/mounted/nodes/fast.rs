//! Disks whose index and journals are on an SSD.

use std::fs;

use super::machines::{Machines, write_synced};
use crate::{harness::assert_rejected, shell::sh};

const PRELUDE: &str = r#"healthy() { $P health a --wait --timeout 2m > /dev/null; }
says() { { $P "$1" ${3:-} a || true; } 2>&1 | grep -F -- "$2" > /dev/null; }
"#;

#[test]
fn halves_move_and_a_lost_ssd_costs_only_its_servers_copies() {
    let mut cluster = Machines::new();
    let [a, mnt, ssd, d1, d2, d3] =
        ["a", "mnt", "ssd", "d1", "d2", "d3"].map(|it| cluster.text(it));
    for (parent, problem) in [(&d1, "inside the disk"), (&ssd, "does not exist")] {
        assert_rejected(&["init", &a, "--disk", &d1, "--fast", &format!("{parent}/x")], 2, problem);
    }
    cluster.init("a", &["--no-worker", "--disk", &d1, "--disk", &d2, "--fast", &ssd]);
    cluster.start("a");
    cluster.run(&["disk", "add", &a, &d3, "--timeout", "2m"]);
    let run = |cluster: &Machines, script: &str| sh(cluster, &format!("{PRELUDE}{script}"));
    run(&cluster, "for n in 2 3; do $P server set a 10$n --domain rack$n; done; healthy");
    // The three servers have one machine, and two of them one SSD.
    run(&cluster, "await says health 'at least 2 copies'; says disk ssd/block-102 ls");
    cluster.run(&["mount", &a, &mnt, "--detach", "--timeout", "2m"]);
    write_synced(&cluster.path("mnt/file"), "synced").unwrap();

    run(
        &cluster,
        "$P disk set a d3 --fast other --timeout 2m; test -d other/block-103/index -a ! -e d3/index; healthy",
    );
    run(
        &cluster,
        "$P disk set a 103 --no-fast --timeout 2m; test -d d3/index -a ! -e other/block-103; healthy",
    );
    cluster.run(&["umount", &mnt]);

    cluster.stop("a");
    run(&cluster, "test -s ssd/block-101/extents.metadata/33554432");
    fs::rename(&ssd, cluster.path("lost")).unwrap();
    fs::create_dir(&ssd).unwrap();
    cluster.start("a");
    run(
        &cluster,
        "await says health 'ssd/block-102 is missing'; says disk 'block-101 is missing' ls; test -d d1/extents",
    );
    assert_rejected(&["disk", "set", &a, "101", "--fast", &ssd], 1, "block-101 is missing");
    run(
        &cluster,
        "$P disk replace a ssd --timeout 2m; healthy; test -d ssd/block-101/index -a -d ssd/block-102/index",
    );
    run(&cluster, "$P server scrub a --timeout 2m");
    cluster.run(&["mount", &a, &mnt, "--detach", "--timeout", "2m"]);
    assert_eq!(fs::read_to_string(cluster.path("mnt/file")).unwrap(), "synced");
    cluster.run(&["umount", &mnt]);
}
