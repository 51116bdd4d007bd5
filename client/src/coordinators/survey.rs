//! The coordinators' replies to one round of status queries, and the membership that follows from
//! them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replica::{GroupId, GroupReport, NodeReport, Role, Status};
use serde::{Deserialize, Serialize};
use wire::NodeId;
use world::Address;

use crate::config::{self, Peer};

/// The settings that a coordinator publishes with its status.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    #[serde(with = "config::duration")]
    lease: Duration,
}

impl Settings {
    /// The settings of a coordinator with this `[client]` table.
    pub const fn of(client: &config::Client) -> Self {
        Self { lease: client.lease }
    }
}

/// The state of the coordinators, as collected by one round of queries.
#[derive(Default)]
pub struct Survey {
    /// Where each coordinator replied, or else is expected. Includes former members.
    addresses: BTreeMap<NodeId, Address>,
    /// The coordinators that were known before the round.
    known: BTreeMap<NodeId, Address>,
    replies: BTreeMap<NodeId, NodeReport>,
}

/// The voters and learners of a group, according to one replica.
fn members_of(status: &Status) -> impl Iterator<Item = NodeId> {
    status.voters.iter().chain(&status.outgoing).chain(&status.learners).copied()
}

/// The addresses in `reply` of members and of nodes that are being added.
pub(super) fn addresses_in(reply: &NodeReport) -> Vec<(NodeId, Address)> {
    let replicated = reply.groups.iter().flat_map(|group| &group.book);
    let members = reply.groups.iter().flat_map(|group| members_of(&group.status));
    let configured = members.filter_map(|node| reply.peers.get_key_value(&node));
    let parsed = replicated.chain(configured).filter_map(|(node, text)| {
        Some((*node, text.parse().ok().filter(|address: &Address| !address.is_wildcard())?))
    });
    parsed.collect()
}

impl Survey {
    pub(super) fn new(known: &[Peer]) -> Self {
        let known: BTreeMap<_, _> =
            known.iter().map(|peer| (NodeId(peer.node), peer.address.clone())).collect();
        Self { addresses: known.clone(), known, replies: BTreeMap::new() }
    }

    /// The result of a round in which these coordinators replied.
    pub fn from_replies(replies: impl IntoIterator<Item = (Address, NodeReport)>) -> Self {
        let mut survey = Self::default();
        replies.into_iter().for_each(|(address, reply)| survey.record(address, reply));
        survey
    }

    /// Records the reply from `address`. An address that replies takes precedence over the one that
    /// the coordinators use among themselves, which this machine may not be able to reach.
    pub(super) fn record(&mut self, address: Address, reply: NodeReport) {
        let Some(node) = reply.groups.first().map(|group| group.status.me) else { return };
        for (other, address) in addresses_in(&reply) {
            self.addresses.entry(other).or_insert(address);
        }
        if !self.replies.contains_key(&node) || self.known.get(&node) == Some(&address) {
            self.addresses.insert(node, address);
            self.replies.insert(node, reply);
        }
    }

    /// Records addresses for the members whose address no coordinator reports.
    pub(super) fn add_addresses(&mut self, peers: &[Peer]) {
        for peer in peers {
            self.addresses.entry(NodeId(peer.node)).or_insert_with(|| peer.address.clone());
        }
    }

    /// The coordinators that replied, with their addresses.
    pub fn replies(&self) -> impl Iterator<Item = (NodeId, &Address, &NodeReport)> {
        let replies = self.replies.iter();
        replies.filter_map(|(node, reply)| Some((*node, self.addresses.get(node)?, reply)))
    }

    /// Whether any coordinator replied.
    pub fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    /// Whether `node` replied.
    pub fn has_replied(&self, node: NodeId) -> bool {
        self.replies.contains_key(&node)
    }

    /// Where `node` replied, or else is expected.
    pub fn address(&self, node: NodeId) -> Option<&Address> {
        self.addresses.get(&node)
    }

    /// The address of `node` for display.
    pub fn address_text(&self, node: NodeId) -> String {
        self.address(node).map_or_else(|| "-".to_owned(), ToString::to_string)
    }

    /// The state of `node` in `group`, if it replied.
    pub fn status(&self, node: NodeId, group: GroupId) -> Option<&Status> {
        let mut statuses = self.replies.get(&node)?.groups.iter().map(|reply| &reply.status);
        statuses.find(|status| status.group == group)
    }

    fn reports(&self, group: GroupId) -> impl Iterator<Item = &GroupReport> {
        let reports = self.replies.values().flat_map(|reply| &reply.groups);
        reports.filter(move |report| report.status.group == group)
    }

    fn group_ids(&self) -> BTreeSet<GroupId> {
        let reports = self.replies.values().flat_map(|reply| &reply.groups);
        reports.map(|report| report.status.group).collect()
    }

    fn leader_report(&self, group: GroupId) -> Option<&GroupReport> {
        let leaders = self.reports(group).filter(|x| matches!(x.status.role, Role::Leader { .. }));
        leaders.max_by_key(|report| report.status.term)
    }

    /// The leader of `group` with the highest term.
    pub fn leader(&self, group: GroupId) -> Option<&Status> {
        self.leader_report(group).map(|report| &report.status)
    }

    /// Whether the leader of every group replied.
    pub fn has_leaders(&self) -> bool {
        self.has_replies() && self.group_ids().iter().all(|group| self.leader(*group).is_some())
    }

    /// The report of the leader, or else of the replica with the newest log.
    fn newest_report(&self, group: GroupId) -> Option<&GroupReport> {
        let configured = self.reports(group).filter(|report| !report.status.voters.is_empty());
        let newest = || configured.max_by_key(|report| (report.status.term, report.status.last));
        self.leader_report(group).or_else(newest)
    }

    /// The members of any group. Without a reply, the coordinators that were known before.
    pub fn members(&self) -> BTreeSet<NodeId> {
        let reports = self.group_ids().into_iter().filter_map(|group| self.newest_report(group));
        let members: BTreeSet<_> = reports.flat_map(|report| members_of(&report.status)).collect();
        if members.is_empty() { self.known.keys().copied().collect() } else { members }
    }

    /// The members that did not reply.
    pub(crate) fn down(&self) -> Vec<NodeId> {
        self.members().into_iter().filter(|node| !self.has_replied(*node)).collect()
    }

    /// Whether the addition of `node` has begun: its address is replicated before it is a member.
    fn is_being_added(&self, node: NodeId) -> bool {
        self.group_ids().into_iter().any(|group| {
            self.status(node, group).is_some_and(|status| status.rebuilding)
                && self.newest_report(group).is_some_and(|report| report.book.contains_key(&node))
        })
    }

    /// The coordinators that a client should call, sorted by node. A known one is dropped only if
    /// the round `is_complete` and all leaders replied: a removed coordinator that still runs
    /// reports an old membership.
    pub(super) fn coordinators(&self, is_complete: bool) -> Vec<Peer> {
        let mut nodes = self.members();
        nodes.extend(self.replies.keys().filter(|node| self.is_being_added(**node)));
        if !(is_complete && self.has_leaders()) {
            nodes.extend(self.known.keys());
        }
        let peer = |node: NodeId| Some(Peer { node: node.0, address: self.address(node)?.clone() });
        nodes.into_iter().filter_map(peer).collect()
    }

    fn member_replies(&self) -> impl Iterator<Item = &NodeReport> {
        self.members().into_iter().filter_map(|node| self.replies.get(&node))
    }

    /// The number of lock shards: every group but the volume map's is one.
    pub fn lock_shards(&self) -> Option<u32> {
        let groups = self.member_replies().map(|reply| reply.groups.len()).max()?;
        u32::try_from(groups - 1).ok().filter(|shards| *shards > 0)
    }

    /// The session lease.
    pub fn lease(&self) -> Option<Duration> {
        let mut replies = self.member_replies();
        replies
            .find_map(|reply| Some(serde_json::from_str::<Settings>(&reply.settings).ok()?.lease))
    }
}
