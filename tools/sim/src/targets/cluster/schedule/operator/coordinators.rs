//! The operator replaces a coordinator, with the code of `raft remove` and `raft add`.

use std::time::Duration;

use async_trait::async_trait;
use client::coordinators::survey::Survey;
use replica::{AdminCommand, GroupId};
use server::admin::raft_admin::{Coordinators, RaftAdmin};
use wire::{Happened, NodeId};
use world::{Address, Time, World};

use super::{Actions, OPERATOR_ADDR, Operator};
use crate::{
    runtime::rng::Rng,
    targets::{
        blocks::net::{COORDINATORS, Net, await_reply},
        cluster::{coordinators::membership::GROUP, events},
    },
};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time for which the cluster has two coordinators.
const MAX_ABSENCE_MILLIS: u64 = 2000;

impl Operator {
    /// Removes a coordinator, usually erases it, and adds it again.
    pub(super) async fn replace_coordinator(&mut self, mut rng: Rng) {
        let member_index = rng.pick(COORDINATORS.len());
        let (node, group) = (NodeId(member_index as u64 + 1), (GROUP, "locks".to_owned()));
        let (world, addr) = (self.world.clone(), COORDINATORS[member_index]);
        let net = self.act(|schedule| schedule.servers.net.clone()).await;
        let network = Network { world: world.clone(), net, actions: self.actions.clone() };
        let admin = || RaftAdmin::on(&world, Box::new(network.clone()), COMMAND_TIMEOUT);

        self.act_until(|schedule| schedule.coordinators.begin_change()).await;
        self.maybe_inject_fault().await;
        self.insist("raft remove", addr, || async { admin().remove(&group, node).await }).await;
        self.count(events::REMOVED_COORDINATORS).await;
        if rng.chance(75) {
            self.act(move |schedule| schedule.coordinators.reinstall(member_index)).await;
        }
        world.clock.sleep(rng.millis(0, MAX_ABSENCE_MILLIS)).await;
        self.maybe_inject_fault().await;
        let address = address_of(member_index);
        loop {
            let add = || async { admin().add(&group, node, &address).await };
            self.insist("raft add", addr, add).await;
            if self.act(move |schedule| schedule.coordinators.end_change(member_index)).await {
                return self.count(events::ADDED_COORDINATORS).await;
            }
        }
    }
}

fn address_of(member_index: usize) -> Address {
    format!("127.0.0.1:{}", COORDINATORS[member_index]).parse().expect("a valid address")
}

/// The operator's connections to the coordinators.
#[derive(Clone)]
struct Network {
    world: World,
    net: Net,
    actions: Actions,
}

impl Network {
    /// Returns `None` if the request or the reply is lost.
    async fn call<R>(
        &self,
        member_index: usize,
        call: impl Future<Output = Option<R>>,
    ) -> Option<R> {
        let remote = COORDINATORS[member_index];
        self.net.transmit(&self.world, OPERATOR_ADDR, remote).await.then_some(())?;
        let reply = call.await?;
        self.net.transmit(&self.world, remote, OPERATOR_ADDR).await.then_some(reply)
    }
}

#[async_trait]
impl Coordinators for Network {
    async fn survey(&self, _: Time) -> Survey {
        let mut replies = Vec::new();
        for member_index in 0..COORDINATORS.len() {
            let query = self.actions.run(move |it| it.coordinators.report(member_index));
            let reply = self.call(member_index, query).await;
            replies.extend(reply.map(|reply| (address_of(member_index), reply)));
        }
        Survey::from_replies(replies)
    }

    async fn send(
        &self,
        address: &Address,
        (_, command): (GroupId, AdminCommand),
        deadline: Time,
    ) -> Result<Result<(), replica::Error>, wire::Error> {
        let member_index = (0..COORDINATORS.len()).find(|index| address_of(*index) == *address);
        let member_index = member_index.expect("the address comes from a survey");
        let execute = async {
            let start = self.actions.run(move |it| it.coordinators.execute(member_index, &command));
            start.await.await.ok()
        };
        let reply = await_reply(&self.world, deadline, self.call(member_index, execute)).await;
        reply.ok_or(wire::Error::Deadline { happened: Happened::Unknown })
    }
}
