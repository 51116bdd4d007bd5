//! Completes a parsed configuration: resolves its paths, and refuses values that cannot work. Each
//! error names the key and the reason.

use std::{fmt::Display, ops::RangeInclusive, time::Duration};

use serde::de::DeserializeOwned;

use super::{Block, Client, Coordinator, Peer, Worker, paths::Paths};

/// A shorter lease ends before a renewal can be replicated.
const MIN_LEASE: Duration = Duration::from_millis(100);
const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);
/// The largest memory limit, 64 TiB.
const MAX_MIB: u64 = 1 << 26;
const MAX_REPLICAS: u8 = 5;
const MAX_SLOTS: u32 = 4096;
/// A lower rate, in bytes per second, probably lacks a unit.
const MIN_PLAUSIBLE_RATE: u64 = 10_000;

/// A configuration file that an operator may write.
pub trait Check: DeserializeOwned {
    /// Resolves the paths and checks the values.
    fn check(&mut self, paths: &Paths) -> Result<(), String>;
}

impl Check for Client {
    fn check(&mut self, paths: &Paths) -> Result<(), String> {
        check_client(self, "", paths)
    }
}

impl Check for Coordinator {
    fn check(&mut self, paths: &Paths) -> Result<(), String> {
        paths.resolve_dir("dir", &mut self.dir)?;
        check_endpoint([&mut self.listen, &mut self.advertise, &mut self.http], paths)?;
        check_range("replicas", self.replicas, 1..=MAX_REPLICAS)?;
        if let Some(server) = duplicate(&self.servers, |server| server) {
            return Err(format!("servers lists block server {server} twice"));
        }
        check_duration("client.lease", self.client.lease, MIN_LEASE)?;
        check_rate("repair_rate", self.repair_rate);
        check_client(&mut self.client, "client.", paths)
    }
}

impl Check for Block {
    fn check(&mut self, paths: &Paths) -> Result<(), String> {
        paths.resolve_dir("dir", &mut self.dir)?;
        paths.resolve_socket("listen", &mut self.listen)?;
        check_endpoint([&mut None, &mut self.advertise, &mut self.http], paths)?;
        self.fast.iter_mut().try_for_each(|fast| paths.resolve("fast", fast))?;
        if self.index_cache.is_some_and(|mib| !(1..=1 << 20).contains(&mib)) {
            return Err("index_cache must be from 1 MiB to 1 TiB".to_owned());
        }
        check_duration("scrub.period", self.scrub.period, Duration::ZERO)?;
        check_rate("scrub.rate", self.scrub.rate);
        check_client(&mut self.client, "client.", paths)
    }
}

impl Check for Worker {
    fn check(&mut self, paths: &Paths) -> Result<(), String> {
        paths.resolve_dir("scratch", &mut self.scratch)?;
        check_endpoint([&mut self.listen, &mut self.advertise, &mut self.http], paths)?;
        check_range("slots", self.slots, 1..=MAX_SLOTS)?;
        check_range("task_mib", self.task_mib, 1..=MAX_MIB)?;
        check_client(&mut self.client, "client.", paths)
    }
}

/// `table` is the prefix of the client's keys in the file.
fn check_client(client: &mut Client, table: &str, paths: &Paths) -> Result<(), String> {
    let key = |name: &str| format!("{table}{name}");
    if client.coordinators.is_empty() {
        return Err(format!("{} is empty: list at least one coordinator", key("coordinators")));
    }
    check_peers(&key("coordinators"), &mut client.coordinators, paths)?;
    check_peers(&key("workers"), &mut client.workers, paths)?;
    if let Some(name) = &client.volume {
        wire::auth::check_volume_name(name).map_err(|rule| format!("{}: {rule}", key("volume")))?;
    }
    if let Some(tls) = &mut client.tls {
        paths.resolve(&key("tls.dir"), &mut tls.dir)?;
        paths.check_own_keys(&tls.dir);
    }
    if let Some(file) = &mut client.members_file {
        paths.resolve(&key("members_file"), file)?;
    }
    check_range(&key("lock_shards"), client.lock_shards, 1..=lockservice::Shard::MAX_COUNT)?;
    check_range(&key("cache.mib"), client.cache.mib, 0..=MAX_MIB)?;
    check_duration(&key("cache.log_after"), client.cache.log_after, Duration::ZERO)?;
    check_duration(&key("cache.data_after"), client.cache.data_after, Duration::ZERO)
}

/// Resolves the optional keys `listen`, `advertise` and `http`.
fn check_endpoint(values: [&mut Option<world::Address>; 3], paths: &Paths) -> Result<(), String> {
    let mut keys = ["listen", "advertise", "http"].into_iter().zip(values);
    keys.try_for_each(|(key, value)| {
        value.as_mut().map_or(Ok(()), |to| paths.resolve_socket(key, to))
    })
}

fn check_peers(key: &str, peers: &mut [Peer], paths: &Paths) -> Result<(), String> {
    for peer in peers.iter_mut() {
        paths.resolve_socket(key, &mut peer.address)?;
    }
    if let Some(node) = duplicate(peers, |peer| &peer.node) {
        return Err(format!("{key} lists node {node} twice"));
    }
    if let Some(address) = duplicate(peers, |peer| &peer.address) {
        return Err(format!("{key} gives two nodes the address {address}"));
    }
    match peers.iter().find(|peer| peer.address.port() == Some(0)) {
        Some(Peer { node, .. }) => {
            Err(format!("{key} gives node {node} port 0, to which no client can connect"))
        }
        None => Ok(()),
    }
}

/// The first key that two of `items` share.
fn duplicate<T, K: Ord>(items: &[T], key: impl Fn(&T) -> &K) -> Option<&K> {
    let mut seen = std::collections::BTreeSet::new();
    items.iter().map(key).find(|key| !seen.insert(*key))
}

fn check_range<T: Copy + PartialOrd + Display>(
    key: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<(), String> {
    if range.contains(&value) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(format!("{key} = {value} is invalid: it must be between {min} and {max}"))
}

fn check_rate(key: &str, rate: u64) {
    if (1..MIN_PLAUSIBLE_RATE).contains(&rate) {
        tracing::warn!("{key} is only {rate} bytes per second; write a unit, as in \"50MB/s\"");
    }
}

fn check_duration(key: &str, value: Duration, min: Duration) -> Result<(), String> {
    if (min..=MAX_DURATION).contains(&value) {
        return Ok(());
    }
    let (value, min) = (humantime::format_duration(value), humantime::format_duration(min));
    Err(format!("{key} = \"{value}\" is invalid: it must be between {min} and 365 days"))
}
