//! SQLite and PostgreSQL, on a healthy file system and with a frozen block server.

use std::{
    fs,
    io::Write as _,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};

use super::{Input, multi_mount::directory};
use crate::{
    cluster::{Cluster, TestDir},
    measure::{join, percentile},
    postgres::Postgres,
};

const PGBENCH_DURATION: Duration = Duration::from_secs(8);
/// The writers run for this long before the server freezes, and after it has resumed.
const FREEZE_MARGIN: Duration = Duration::from_secs(2);
/// Longer than the cluster takes to replace a silent block server.
const FREEZE_DURATION: Duration = Duration::from_secs(15);
const SYNC_SIZE: usize = 128 << 10;
/// The pause after each sync of [`SYNC_SIZE`].
const SYNC_INTERVAL: Duration = Duration::from_millis(20);
/// Commits one row at a time, and prints commits per second.
const COMMIT_RATE_SCRIPT: &str = "
begun = time.monotonic()
for number in range(500):
    commit(number)
print(500 / (time.monotonic() - begun))
";
/// Commits one row at a time in WAL mode until the time is over, and prints the longest commit.
const LONGEST_COMMIT_SCRIPT: &str = "
assert db.execute('pragma journal_mode = wal').fetchone()[0] == 'wal'
db.execute('pragma synchronous = full')
longest, number, end = 0, 0, time.monotonic() + float(sys.argv[2])
while (begun := time.monotonic()) < end:
    commit(number := number + 1)
    longest = max(longest, time.monotonic() - begun)
print(longest)
";

/// Runs `script` in Python on a new database in `dir`, and returns the number that it prints.
fn run_sqlite(dir: &Path, script: &str, arguments: &[String]) -> Result<f64> {
    let script = format!(
        "
import sqlite3, sys, time
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute('create table t (number integer, text text)')
def commit(number):
    db.execute('insert into t values (?, ?)', (number, 'x' * 100))
{script}
assert db.execute('pragma integrity_check').fetchone()[0] == 'ok'
"
    );
    let mut python = Command::new("python3");
    python.args(["-c", &script]).arg(dir.join("db")).args(arguments);
    let output = python.output().context("start python3 for the SQLite workload")?;
    let number = String::from_utf8_lossy(&output.stdout).trim().parse().ok();
    number
        .filter(|_| output.status.success())
        .with_context(|| format!("python3 and sqlite: {}", String::from_utf8_lossy(&output.stderr)))
}

pub(super) fn sqlite(_: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    Ok(vec![run_sqlite(&test_dir.dir(), COMMIT_RATE_SCRIPT, &[])?])
}

pub(super) fn pgbench(_: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let postgres = Postgres::start(&test_dir.dir().join("postgres"))?;
    let latencies = postgres.run_pgbench(PGBENCH_DURATION)?;
    let rate = latencies.len() as f64 / PGBENCH_DURATION.as_secs_f64();
    Ok(vec![rate, percentile(latencies, 99).as_secs_f64() * 1e3])
}

/// Appends and syncs until `duration` is over, and returns the longest append with its sync.
fn longest_sync(dir: &Path, duration: Duration) -> Result<Duration> {
    let (mut file, data) = (fs::File::create_new(dir.join("log"))?, vec![0x5a; SYNC_SIZE]);
    let (started, mut longest) = (Instant::now(), Duration::ZERO);
    while started.elapsed() < duration {
        let before = Instant::now();
        file.write_all(&data)?;
        file.sync_all()?;
        longest = longest.max(before.elapsed());
        thread::sleep(SYNC_INTERVAL);
    }
    Ok(longest)
}

/// Freezes a block server under three writers. Each has its own mount, so that a stalled writer
/// does not delay the others.
pub(super) fn frozen(_: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let mounts = [cluster.mount("appender")?, cluster.mount("sqlite")?];
    let [appender, sqlite] = [0, 1].map(|index| mounts[index].path.join(format!("{name}-{index}")));
    fs::create_dir(&appender)?;
    fs::create_dir(&sqlite)?;
    let postgres = Postgres::start(&directory(cluster, name)?.join("postgres"))?;
    let duration = FREEZE_DURATION + 2 * FREEZE_MARGIN;
    let seconds = [duration.as_secs().to_string()];
    thread::scope(|scope| {
        let writers = [
            scope.spawn(|| Ok(longest_sync(&appender, duration)?.as_secs_f64())),
            scope.spawn(|| run_sqlite(&sqlite, LONGEST_COMMIT_SCRIPT, &seconds)),
            scope.spawn(|| {
                let longest = postgres.run_pgbench(duration)?.into_iter().max();
                Ok(longest.unwrap_or_default().as_secs_f64())
            }),
        ];
        thread::sleep(FREEZE_MARGIN);
        cluster.freeze_block_server(FREEZE_DURATION)?;
        writers.into_iter().map(join).collect()
    })
}
