//! The operator restores a block server from an image that was taken while the server ran.
//!
//! The checks of the disk's history and of the files notice any use of the old data.

use std::{path::Path, time::Duration};

use blockstore::ids::ServerId;
use world::Disk as _;

use super::{Operator, RETRY_INTERVAL};
use crate::{
    runtime::{disk::SimDisk, rng::Rng},
    targets::{
        blocks::net::NodeAddr,
        cluster::{events, schedule::Schedule},
    },
};

/// How long the operator waits for the server's data to change after the image.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the other servers are unavailable. A chain stops waiting for them after about 6 s.
const ABSENCE: Duration = Duration::from_secs(8);
/// How long the operator waits for the restored server, before it puts the current disk back.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(25);

impl Operator {
    pub(super) async fn restore_server_from_image(&mut self, mut rng: Rng) {
        if !self.may_stop_servers {
            return;
        }
        let (server, disk_rng) = (self.random_server().await, rng.fork());
        let image = self.act(move |it| it.servers.disk(server).map(|it| it.image(disk_rng))).await;
        let Some(image) = image else { return };
        image.lose_power(rng.between(0, 101));
        let version = stamp_version(&image);
        // An image cannot be recognized before the map has recorded a later state of the disk.
        let is_old = move |it: &mut Schedule| {
            it.servers.map_group.inspect(|map| map.disk_version(ServerId(server))) > version
        };
        let clock = &self.world.clock;
        if self.world.until(clock.now() + CHANGE_TIMEOUT, self.act_until(is_old)).await.is_err() {
            return;
        }
        let mut others = if rng.chance(70) { self.servers().await } else { Vec::new() };
        others.retain(|other| *other != server);
        let frozen = others.clone();
        self.act_until(move |it| it.take_out_and_freeze(server, &frozen)).await;
        let current = self.act(move |it| it.boot(server, Some(image))).await;
        if !others.is_empty() {
            clock.sleep(ABSENCE).await;
            self.act(move |it| others.iter().for_each(|other| it.servers.thaw(*other))).await;
        }
        let deadline = clock.now() + REJOIN_TIMEOUT;
        let is_running = move |it: &mut Schedule| it.servers.is_running(server);
        while !self.act(is_running).await && clock.now() < deadline {
            clock.sleep(RETRY_INTERVAL).await;
        }
        // Other faults may have left the only current copy of some data on that disk.
        let put_back = move |it: &mut Schedule| {
            let is_refused = !is_running(it) && is_old(it);
            is_refused.then(|| it.boot(server, Some(current))).is_some()
        };
        if !self.act(put_back).await {
            self.count(events::RESTORED_SERVERS).await;
        }
        self.act_until(is_running).await;
        self.end_outage().await;
    }
}

/// The version of the map that a server has recorded on `disk`, or zero.
fn stamp_version(disk: &SimDisk) -> u64 {
    let text = String::from_utf8(disk.read(Path::new("/data/map")).unwrap_or_default());
    let parse =
        |text: String| text.lines().find_map(|it| it.strip_prefix("version ")?.parse().ok());
    text.ok().and_then(parse).unwrap_or(0)
}

impl Schedule {
    /// Stops all of these servers at the same moment, so that they stay in their chains.
    fn take_out_and_freeze(&mut self, server: NodeAddr, others: &[NodeAddr]) -> bool {
        let is_taken_out = self.try_take_out(&[server]);
        if is_taken_out {
            self.recorder.lock().faults_end = u64::MAX;
            others.iter().for_each(|other| self.servers.freeze(*other));
        }
        is_taken_out
    }
}
