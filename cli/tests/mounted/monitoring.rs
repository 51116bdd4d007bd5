//! The commands and endpoints with which an operator finds out what a cluster is doing.

mod doctor;
mod logs;
mod slow_sharing;
mod usage;
pub(crate) mod warnings;

use std::{
    fs,
    io::Write as _,
    os::unix::fs::MetadataExt as _,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use serde_json::Value;

use crate::{
    harness::{Cluster, Frozen, assert_rejected, eventually},
    http,
    timers::DEADLINE,
};

fn stdout(cluster: &Cluster, arguments: &[&str]) -> String {
    String::from_utf8(cluster.run(arguments).stdout).unwrap()
}

/// Waits until `read` returns text that has all of `parts`, and returns the text.
fn await_text(parts: &[&str], read: impl Fn() -> String) -> String {
    eventually(|| {
        let text = read();
        let missing = parts.iter().find(|part| !text.contains(*part));
        missing.map_or(Ok(()), |part| Err(format!("no {part:?} in {text}"))).map(|()| text)
    })
}

/// Takes the file's lock, which an append would leave on the other mount.
fn overwrite(cluster: &Cluster, name: &str) {
    let file =
        fs::File::options().create(true).truncate(false).write(true).open(cluster.path(name));
    file.unwrap().write_all(b"line\n").unwrap();
}

#[test]
fn dashboard_serves_the_metrics_of_every_role() {
    let cluster = Cluster::new();
    let (data, mnt) = (cluster.text("data"), cluster.text("mnt"));
    assert_rejected(&["dev", &data, &mnt, "--detach", "--dashboard", "0.0.0.0:0"], 2, "--tls-cert");
    let started = stdout(&cluster, &["dev", &data, &mnt, "--detach", "--processes"]);
    let url = started.lines().find_map(|line| line.strip_prefix("dashboard:")).unwrap().trim();
    let mut file = fs::File::create(cluster.path("mnt/input")).unwrap();
    file.write_all(&b"a b\n".repeat(1 << 18)).and_then(|()| file.sync_all()).unwrap();
    cluster.run(&["mr", "run", "wordcount", &cluster.text("mnt/input"), &cluster.text("mnt/out")]);

    let targets: Vec<Value> =
        serde_json::from_str(&http::await_code(url, "/targets", 200)).unwrap();
    assert_eq!(targets.len(), 8, "{targets:?}");
    let await_total = |role: &str, series: &str, least: f64| {
        eventually(|| {
            let mut total = 0.0;
            for target in targets.iter().filter(|target| target["labels"]["role"] == role) {
                let (_, text) =
                    http::get(url, target["labels"]["__metrics_path__"].as_str().unwrap())?;
                total += http::value(&text, series).unwrap_or(0.0);
            }
            if total >= least { Ok(()) } else { Err(format!("{role} has {total} of {series}")) }
        });
    };
    let mib = f64::from(1 << 20);
    for (role, series, least) in [
        ("mount", r#"plumeria_operation_duration_seconds_count{operation="fsync"}"#, 1.0),
        ("mount", r#"plumeria_file_bytes_total{direction="write"}"#, mib),
        ("mount", "plumeria_journal_commit_duration_seconds_count", 1.0),
        ("mount", "plumeria_lock_revocations_total", 1.0),
        ("mount", "plumeria_cache_hits_total", 1.0),
        ("worker", "plumeria_cache_misses_total", 1.0),
        ("worker", r#"plumeria_wait_duration_seconds_count{cause="lock"}"#, 1.0),
        ("worker", r#"plumeria_task_duration_seconds_count{kind="reduce"}"#, 1.0),
        ("block", r#"plumeria_block_bytes_total{direction="write"}"#, 3.0 * mib),
        ("block", r#"plumeria_disk_sync_duration_seconds_count{file="journal"}"#, 3.0),
        ("coordinator", r#"plumeria_raft_is_leader{group="map"}"#, 1.0),
        ("coordinator", "plumeria_raft_log_sync_duration_seconds_count", 1.0),
        ("cluster", r#"plumeria_block_server_up{node="13"}"#, 1.0),
        ("cluster", "plumeria_volume_free_bytes", mib),
    ] {
        await_total(role, series, least);
    }
    let overview = await_text(&["wordcount"], || http::await_code(url, "/overview.json", 200));
    let overview: Value = serde_json::from_str(&overview).unwrap();
    let page = format!("/jobs/{}/", overview["jobs"][0]["id"].as_str().unwrap());
    assert!(http::await_code(url, &page, 200).contains(&format!("{page}logs\"")));
    http::await_code(url, &format!("{page}logs"), 200);
    http::await_code(url, "/jobs/1/", 404);
}

#[test]
fn mount_has_its_own_endpoints() {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    let socket = format!("unix:{}", cluster.text("http.sock"));
    let (data, option) = (cluster.text("data"), format!("http={socket}"));
    cluster.run(&["mount", &data, &cluster.text("mnt2"), "--detach", "-o", &option]);
    http::await_code(&socket, "/readyz", 200);
    (0..7).for_each(|number| fs::create_dir(cluster.path(&format!("mnt2/{number}"))).unwrap());
    let counted = "plumeria_operation_duration_seconds_count{operation=\"mkdir\"} 7\n";
    await_text(&[counted], || http::await_code(&socket, "/metrics", 200));
    assert!(!cluster.path("data/run/dashboard.url").exists());
}

#[test]
fn locks_and_top_name_the_contended_file() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let (data, hot) = (cluster.text("data"), "new/\x1b[2Jhot");
    fs::create_dir(cluster.path("mnt/old")).unwrap();
    overwrite(&cluster, "mnt/old/\x1b[2Jhot");
    fs::rename(cluster.path("mnt/old"), cluster.path("mnt/new")).unwrap();
    for (name, rounds) in [("warm", 3), (hot, 30)] {
        for mount in ["mnt", "mnt2"].repeat(rounds) {
            overwrite(&cluster, &format!("{mount}/{name}"));
        }
    }
    eventually(|| {
        let locks = cluster.json(&["locks", &data]).remove(0);
        let first = &locks["contended"][0];
        let is_hot = first["path"] == format!("/{hot}") && first["moves"].as_u64() >= Some(59);
        if is_hot && first["clients"][1].is_string() { Ok(()) } else { Err(locks.to_string()) }
    });
    let holder = format!(":{}", cluster.text("mnt2"));
    let table = await_text(&["/new/\\u{1b}[2Jhot", "/warm", &holder], || {
        stdout(&cluster, &["locks", &data])
    });
    assert!(!table.contains('\x1b'), "{table}");

    let stop = AtomicBool::new(false);
    let (samples, table) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let deadline = std::time::Instant::now() + DEADLINE;
            while !stop.load(Relaxed) && std::time::Instant::now() < deadline {
                overwrite(&cluster, &format!("mnt/{hot}"));
                overwrite(&cluster, &format!("mnt2/{hot}"));
            }
        });
        let samples = cluster.json(&["top", &data, "--count", "3", "--interval", "1s"]);
        let table = stdout(&cluster, &["top", &data, "--count", "1", "--interval", "500ms"]);
        stop.store(true, Relaxed);
        (samples, table)
    });
    let processes = || samples.iter().flat_map(|sample| sample["processes"].as_array().unwrap());
    for role in ["mount", "block", "coordinator"] {
        let is_busy =
            |it: &Value| it["role"] == role && it["load"]["p99_seconds"].as_f64() > Some(0.0);
        assert!(processes().any(is_busy), "no busy {role} in {samples:?}");
    }
    assert!(processes().any(|it| it["load"]["main_wait"][0] == "lock"), "{samples:?}");
    assert!(
        table.contains("block-11") && table.contains("most contended: /new/\\u{1b}"),
        "{table}"
    );
}

#[test]
fn info_shows_the_holder_from_before_it_looked() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let size: u64 = 150 << 20;
    let file = fs::File::create(cluster.path("mnt2/file")).unwrap();
    for offset in [0, size - 4] {
        std::os::unix::fs::FileExt::write_all_at(&file, b"data", offset).unwrap();
    }
    let path = cluster.text("mnt/file");
    let info = cluster.json(&["info", &path]).remove(0);
    assert_eq!(info["lock"][0]["mode"], "exclusive", "{info}");
    assert!(info["lock"][0]["client"].as_str().unwrap().ends_with("/mnt2"), "{info}");
    assert_eq!(info["inode"], file.metadata().unwrap().ino());
    let extents = info["extents"].as_array().unwrap();
    let number = |extent: &Value, key: &str| extent[key].as_u64().unwrap();
    let last = extents.last().unwrap();
    assert_eq!(
        (number(&extents[0], "offset"), number(last, "offset") + number(last, "length")),
        (0, size)
    );
    for extent in extents {
        assert!(number(extent, "length") <= 64 << 20, "{info}");
        assert_eq!(extent["replicas"].as_array().unwrap().len(), 3, "{info}");
    }
    assert!(stdout(&cluster, &["info", &path]).contains("shared, held by"));
    cluster.run(&["info", &cluster.text("mnt")]);
    assert_rejected(&["info", &cluster.text("mnt/missing")], 2, "cannot find");
    assert_rejected(&["info", &cluster.text("data")], 2, "not in a Plumeria mount");
}

#[test]
fn slow_operation_is_logged_with_its_wait() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let holder = cluster.mount_second();
    overwrite(&cluster, "mnt/shared");
    overwrite(&cluster, "mnt2/shared");
    let frozen = Frozen::new(holder);
    let path = cluster.path("mnt/shared");
    let reader = std::thread::spawn(move || fs::read(path));
    eventually(|| {
        let locks = cluster.json(&["locks", &cluster.text("data")]).remove(0);
        let waiter = &locks["waiters"][0];
        let has_waited = waiter["path"] == "/shared" && waiter["waited_ms"].as_u64() > Some(1500);
        if has_waited { Ok(()) } else { Err(locks.to_string()) }
    });
    drop(frozen);
    assert_eq!(reader.join().unwrap().unwrap(), b"line\n");
    let log = || fs::read_to_string(cluster.path("data/run/dev.log")).unwrap();
    await_text(&["slow operation", "waited_for=\"the lock of /shared ("], log);
}

#[test]
fn bench_reports_and_cleans_up() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let mnt = cluster.text("mnt");
    let report = cluster.json(&["bench", &mnt, "--duration", "2s", "--size", "4MiB"]).remove(0);
    let results = report["results"].as_array().unwrap();
    assert!(results.iter().all(|row| row["operations"].as_u64() > Some(0)), "{report}");
    assert!((1 << 20..=4 << 20).contains(&results[0]["bytes"].as_u64().unwrap()), "{report}");
    assert_eq!((results.len(), fs::read_dir(&mnt).unwrap().count()), (8, 0));
    assert_rejected(&["bench", &cluster.text("missing")], 2, "cannot create a directory");
}
