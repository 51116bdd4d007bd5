//! The operator's changes to weights and rates, and the absence of a server or a machine.

use std::time::Duration;

use blockstore::{
    ids::ServerId,
    map::{Change, ServerInfo, ServerState, Setting},
};
use server::{admin, node::maintenance::take_out};

use super::{Operator, servers::COMMAND_TIMEOUT};
use crate::targets::{
    blocks::{cluster::CAPACITY, net::NodeAddr},
    cluster::{check::maintenance, events},
};

/// How long a server is off. The map replaces one that is not in maintenance after 8 s.
const DOWNTIME: Duration = Duration::from_secs(10);
/// In bytes per second.
const SLOW_REPAIR_RATE: u64 = 4 << 10;
/// How long a maintenance lasts unless it is ended.
const MAINTENANCE: Duration = Duration::from_secs(120);

impl Operator {
    /// Sets the weight of a server, lets it follow the disk's size, or enlarges the disk.
    pub(super) async fn change_weight(&mut self) {
        let server = self.random_server().await;
        self.configure(Setting::WeighBySize).await;
        if self.rng.chance(40) {
            let weight = Some([25, 300][self.rng.pick(2)]);
            let change = Change::Set { server: ServerId(server), weight, domain: None };
            let set = || admin::change(&self.world, &self.cluster, change.clone(), COMMAND_TIMEOUT);
            self.insist("server set", server, set).await;
        } else {
            let size = CAPACITY * [2, 4][self.rng.pick(2)];
            self.act(move |it| it.servers.disk(server).into_iter().for_each(|it| it.resize(size)))
                .await;
            self.configure(Setting::AutomaticWeight(ServerId(server))).await;
        }
        self.count(events::WEIGHT_CHANGES).await;
        self.maybe_inject_fault().await;
    }

    pub(super) async fn change_rates(&mut self) {
        let rate = [None, Some(0), Some(4 << 20)][self.rng.pick(3)];
        self.configure(Setting::RepairRate(rate)).await;
        self.configure(Setting::ScrubRate(rate)).await;
        self.count(events::RATE_CHANGES).await;
    }

    /// Switches a failure domain off until its replacement has begun. Real disks need days for that
    /// copy, so it is throttled.
    pub(super) async fn switch_off_for_long(&mut self) {
        if !self.may_stop_servers {
            return;
        }
        if self.servers().await.len() <= 3 {
            self.grow().await;
        }
        let server = self.random_server().await;
        let machine = self.act(move |schedule| schedule.servers_beside(server)).await;
        self.take_out(machine.clone()).await;
        self.configure(Setting::RepairRate(Some(SLOW_REPAIR_RATE))).await;
        self.world.clock.sleep(DOWNTIME).await;
        if self.rng.chance(50) {
            self.configure(Setting::ReplaceAbsent).await;
        }
        self.maybe_inject_fault().await;
        for server in machine {
            self.pause(1000).await;
            self.act(move |schedule| schedule.boot(server, None)).await;
        }
        self.pause(2000).await;
        self.configure(Setting::RepairRate(None)).await;
        self.count(events::LONG_ABSENCES).await;
        self.end_outage().await;
    }

    /// Hands over the chains of a server, and switches it off if the cluster says that this is safe.
    pub(super) async fn switch_off_for_maintenance(&mut self) {
        if !self.may_stop_servers {
            return;
        }
        // Without a further server, the map could not reassign the replicas anyway.
        if self.servers().await.len() <= 3 {
            self.grow().await;
        }
        let server = self.random_server().await;
        self.act_until(|schedule| {
            let can_spare = schedule.can_spare_a_server();
            schedule.operator.has_servers_out |= can_spare;
            can_spare
        })
        .await;
        let (Self { world, cluster, .. }, servers) = (&*self, [ServerId(server)]);
        let is_safe = take_out(
            world,
            cluster,
            (server, &servers),
            MAINTENANCE,
            COMMAND_TIMEOUT,
            &ignore_wait,
        )
        .await
        .is_ok();
        if is_safe {
            self.switch_off_and_on(server).await;
        }
        self.configure(Setting::EndMaintenance(server)).await;
        self.end_outage().await;
    }

    async fn switch_off_and_on(&mut self, server: NodeAddr) {
        self.act(move |schedule| {
            schedule.cancel_restart(server);
            schedule.servers.kill(server, None);
            schedule.down.insert(server);
        })
        .await;
        self.count(events::MAINTENANCES).await;
        self.maybe_inject_fault().await;
        let before = self.in_maintenance(server).await;
        self.world.clock.sleep(DOWNTIME).await;
        if let (Some(before), Some(after)) = (before, self.in_maintenance(server).await)
            && before.server.incarnation == after.server.incarnation
        {
            self.judge(maintenance::NAME, maintenance::violation(&before, &after)).await;
        }
        self.act(move |schedule| schedule.boot(server, None)).await;
    }

    /// The map's row of `server`, if that is down and in maintenance.
    async fn in_maintenance(&self, server: NodeAddr) -> Option<maintenance::Listing> {
        let (map, deadline) = (&self.cluster.map, self.world.clock.now() + COMMAND_TIMEOUT);
        let servers = map.servers(deadline).await.ok()?;
        map.status(deadline).await.ok()?.maintenance.iter().find(|it| it.machine == server)?;
        let surplus = maintenance::surplus(&map.view(0, deadline).await.ok()??, &servers);
        let is_off = |it: &ServerInfo| it.server.0 == server && it.state == ServerState::Down;
        Some(maintenance::Listing { server: servers.into_iter().find(is_off)?, surplus })
    }

    async fn configure(&self, setting: Setting) {
        let Self { world, cluster, .. } = self;
        let configure = || admin::configure(world, cluster, setting.clone(), COMMAND_TIMEOUT);
        self.insist(&format!("{setting:?}"), 0, configure).await;
    }
}

const fn ignore_wait(_: &str) {}
