//! Workloads that show on a small machine what limits one mount on a large one.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
    time::Duration,
};

use anyhow::{Context as _, Result};
use launcher::free_ports;

use super::{Input, large_file, multi_mount::directory, single_mount::fill};
use crate::cluster::{Cluster, Layout, TestDir};

const SERVER_RATE: u64 = 20_000_000;
pub(super) const SIX_SERVERS: Layout =
    Layout { block_servers: 6, server_rate: Some(SERVER_RATE), ..Layout::USUAL };
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn six_servers(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let sum = (SIX_SERVERS.block_servers as u64 * SERVER_RATE) as f64 / 1e6;
    let rates = large_file::write_and_cold_read(input, test_dir)?;
    Ok(rates.into_iter().map(|rate| 100.0 * rate / sum).collect())
}

/// Each step runs on a new mount, so that its reads are cold.
pub(super) fn mutex(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    directory(cluster, name)?;
    // Returns the microseconds for which the mutex was held, and the number of calls.
    let measure = |work: &dyn Fn(&std::path::Path) -> Result<()>| {
        let [port] = free_ports(Ipv4Addr::LOCALHOST)?;
        let mount = cluster.mount_with("measured", &format!("http=127.0.0.1:{port}"))?;
        work(&mount.path.join(name))?;
        let held = metric(port, "plumeria_state_mutex_held_seconds_total")?;
        anyhow::Ok((held * 1e6, metric(port, "plumeria_operation_duration_seconds_count")?))
    };
    let per_mib = |(held, _): (f64, f64)| held / input.mib as f64;
    let per_call = |(held, calls): (f64, f64)| held / calls;
    let small_file = |number: usize| format!("file-{number:06}");
    Ok(vec![
        per_mib(measure(&|dir| large_file::write(dir, input.mib).map(drop))?),
        per_mib(measure(&|dir| large_file::read(&large_file::open(dir)?, input.mib))?),
        per_call(measure(&|dir| {
            fill(dir, input.files)?;
            Ok(fs::File::open(dir)?.sync_all()?)
        })?),
        per_call(measure(&|dir| {
            Ok((0..input.files).try_for_each(|it| fs::read(dir.join(small_file(it))).map(drop))?)
        })?),
    ])
}

/// The sum of the series of a mount's metric.
fn metric(port: u16, name: &str) -> Result<f64> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(METRICS_TIMEOUT))?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let series = text.lines().filter(|line| line.starts_with(name));
    let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value).with_context(|| format!("the mount has no {name}"))
}
