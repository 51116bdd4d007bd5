//! The space of volumes, snapshots and quotas, and the charts of a dashboard that nobody watched.

use std::{
    fs,
    time::{Duration, Instant},
};

use serde_json::Value;

use super::stdout;
use crate::{
    harness::{Cluster, eventually},
    http,
};

const MIB: u64 = 1 << 20;
/// The journal and the metadata of a small volume take less than this.
const OVERHEAD: u64 = 4 * MIB;

/// Waits until `volume ls` shows these MiB as used, in snapshots and shared.
fn await_sizes(cluster: &Cluster, name: &str, mib: [u64; 3]) {
    eventually(|| {
        cluster.run(&["sync", &cluster.text("mnt")]);
        let listed = cluster.json(&["volume", "ls", &cluster.text("data")]).remove(0);
        let volumes = listed["volumes"].as_array().unwrap();
        let volume: &Value = volumes.iter().find(|it| it["name"] == name).unwrap();
        let is_near = |(key, mib): (&str, u64)| {
            volume[key].as_u64().is_some_and(|it| (mib * MIB..mib * MIB + OVERHEAD).contains(&it))
        };
        let keys = ["used_bytes", "snapshot_bytes", "shared_bytes"];
        keys.into_iter().zip(mib).all(is_near).then_some(()).ok_or_else(|| volume.to_string())
    });
}

#[test]
fn space_is_attributed_and_charts_have_a_history() {
    let cluster = Cluster::new();
    let (data, mnt) = (cluster.text("data"), cluster.text("mnt"));
    let started = cluster.json(&["dev", &data, &mnt, "--detach"]).remove(0);
    let two_samples_later = Instant::now() + Duration::from_secs(11);
    let url = started["dashboard"].as_str().unwrap();
    fs::create_dir_all(cluster.path("mnt/teams/red")).unwrap();
    cluster.run(&["quota", "set", &cluster.text("mnt/teams/red"), "--bytes", "32MiB"]);
    cluster.store("teams/red/kept", 16);
    cluster.store("deleted", 8);
    await_sizes(&cluster, "main", [24, 0, 0]);

    cluster.run(&["snapshot", "create", &data, "first"]);
    fs::remove_file(cluster.path("mnt/deleted")).unwrap();
    await_sizes(&cluster, "main", [16, 8, 0]);
    cluster.run(&["volume", "clone", &data, "main", "copy"]);
    cluster.run(&["volume", "create", &data, "raw", "--size", "1GiB"]);
    await_sizes(&cluster, "main", [16, 8, 16]);
    await_sizes(&cluster, "copy", [16, 0, 16]);
    await_sizes(&cluster, "raw", [0, 0, 0]);
    let table = stdout(&cluster, &["volume", "ls", &data]);
    assert!(table.to_lowercase().contains("in snapshots") && table.contains(" 8."), "{table}");

    let red = rustix::fs::stat(cluster.path("mnt/teams/red")).unwrap().st_ino;
    let series = [
        "plumeria_volume_snapshots{volume=\"main\"} 1\n",
        "plumeria_volume_used_bytes{volume=\"raw\"} 0\n",
        &format!("plumeria_quota_used_bytes{{quota=\"main:{red}\"}} 16777216\n"),
        &format!("plumeria_quota_max_bytes{{quota=\"copy:{red}\"}} 33554432\n"),
    ];
    eventually(|| {
        let text = http::await_code(url, "/metrics", 200);
        series.iter().all(|it| text.contains(it)).then_some(()).ok_or(text)
    });

    // The first chart shows writes that ended before the first request for the page.
    while Instant::now() < two_samples_later {
        cluster.store("busy", 1);
        std::thread::sleep(Duration::from_millis(500));
    }
    let page = eventually(|| {
        let page = http::await_code(url, "/", 200);
        let peak = page.split("peak ").nth(1).unwrap().split('<').next().unwrap();
        if peak == "0 B/s" { Err(page) } else { Ok(page) }
    });
    assert!(page.contains("copy:/teams/red") && page.contains("of 32.00 MiB"), "{page}");
}
