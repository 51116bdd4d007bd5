//! Exchanges a token for a node number and a certificate.
//!
//! All checks precede the first change, so a refusal does not use up the token. The machine's key
//! identifies a retry, which gets the same number. A machine that has the disks of a node that has
//! stopped gets the number of that node.

use std::{collections::BTreeSet, time::Duration};

use wire::{
    NodeId,
    auth::{Grant, GrantKind, Principal},
    pki::{self, CLOCK_SKEW, CertificateInfo, SigningRequest},
};
use world::Address;
use world::notes::{Topic, note_change};

use super::{Enrollment, revoked_error};
use crate::{
    adoption::Adoption,
    ca_replacement::ISSUERS,
    catalog::{COUNTERS, KEYS, NODES, TOKENS, Writer},
    error::Error,
    proto,
    record::{MAX_DISKS, Machine, NodeRecord, grants_for, highest_taken},
    token::{self, TokenRecord},
};

/// How long the coordinator tries to connect to one address of the joining machine.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

impl Enrollment {
    pub(super) async fn enroll(
        &self,
        request: proto::JoinRequest,
    ) -> Result<proto::JoinReply, Error> {
        let now = self.world.clock.wall();
        let signing_request = SigningRequest::from_pem(&request.signing_request)?;
        let key = signing_request.key_fingerprint().to_string();
        let token_id = token::id_of(&request.secret);
        let redeem = |stored| TokenRecord::redeem(stored, &request.secret, &key, now);
        let token = redeem(self.catalog.get(TOKENS, &token_id).await?)?;
        let (mut machine, disks) =
            (Machine::decode(request.machine.clone())?, request.disks as usize);
        check_request(&request, &token, now.seconds)?;
        let (nodes, revoked) = (self.catalog.nodes().await?, self.revoked().await?);
        let known = nodes.iter().find(|record| record.key == key);
        let adoption = Adoption::decode(&request)?;
        let adopted = adoption.as_ref().map(|adoption| adoption.node);
        check_conflicts(&nodes, &revoked, (&key, adopted), &machine)?;
        // A node that joins again has proved its identity with its key.
        let claim = adoption.as_ref().filter(|_| known.is_none());
        if known.is_none() {
            self.membership.check_join(claim).await?;
        }
        let predecessor = nodes.iter().find(|record| Some(record.node) == adopted);
        if let Some(old) =
            predecessor.filter(|old| request.keep_domain && !old.machine.domain.is_empty())
        {
            machine.domain.clone_from(&old.machine.domain);
        }
        self.probe(&request.addresses).await?;
        let (issuer, settings) = (self.issuer().await?, self.membership.settings().await?);
        let (own_pem, me) = self.with_dir(|dir| dir.certificate()).await?;
        let blocks =
            self.membership.block_servers().await?.into_iter().map(NodeId).map(Grant::Block);
        let coordinators =
            settings.coordinators.iter().map(|(id, _)| Grant::Coordinator(NodeId(*id)));
        let servers: Vec<Grant> = blocks.chain(coordinators).collect();
        let taken = highest_number(&nodes, &revoked, me.principal.node, &servers);
        if let Some(claim) = claim {
            check_roles(claim.node, &token, &servers)?;
        }

        let writer = self.catalog.writer().await?;
        writer.update(TOKENS, &token_id, redeem).await?;
        let node = match known.map(|record| record.node).or(adopted) {
            Some(node) => node,
            None => self.assign_number(&writer, &key, taken).await?,
        };
        let mut grants = grants_after_join(node, &token, disks, known);
        // The machine may lack some of the node's disks, and must be able to remove their servers.
        let old_servers = predecessor.into_iter().flat_map(NodeRecord::block_servers);
        grants.extend(old_servers.map(|id| Grant::Block(NodeId(id))));
        let principal = Principal::new(me.principal.cluster, node, grants);
        let lifetime = pki::requested_lifetime(&own_pem)?;
        let certificate = issuer.issue(&signing_request, &principal, now, lifetime)?;
        let record = NodeRecord::new(&CertificateInfo::from_pem(&certificate)?, machine);
        writer.update(NODES, &node.to_string(), |_| Ok(record.clone())).await?;
        if issuer.record.is_some() && known.is_none() {
            let ca = issuer.authority.fingerprint().to_string();
            writer.update(ISSUERS, &node.to_string(), |_| Ok(ca.clone())).await?;
        }
        if token.backup {
            writer.add_backup_node(node).await?;
        }
        if token.s3 {
            writer.add_s3_node(node).await?;
        }
        writer.close().await;
        tracing::info!(%principal, name = record.machine.name, token = token_id, "node joined");
        let text =
            format!("{} has joined as {principal}, with token {token_id}", record.machine.name);
        note_change(Topic::Node, Some(node), text);

        let is_coordinator = token.roles.contains(&GrantKind::Coordinator);
        let coordinator = |(id, address): &(u64, Address)| proto::Coordinator {
            id: *id,
            address: address.to_string(),
        };
        Ok(proto::JoinReply {
            certificate,
            ca: issuer.trusted(),
            ca_key: if is_coordinator { issuer.authority.key_pem() } else { String::new() },
            revoked: revoked.into_iter().collect(),
            coordinators: settings.coordinators.iter().map(coordinator).collect(),
            lease_ms: settings.lease.as_millis() as u64,
            lock_shards: settings.lock_shards,
            replicas: settings.replicas.into(),
            domain: record.machine.domain,
        })
    }

    /// Returns the number of the node with `key`. A new key gets a number above `taken`.
    async fn assign_number(&self, writer: &Writer, key: &str, taken: u64) -> Result<u64, Error> {
        if let Some(node) = self.catalog.get(KEYS, key).await? {
            return Ok(node);
        }
        let increment = |last: Option<u64>| Ok(last.unwrap_or(0).max(taken).saturating_add(1));
        let next = writer.update(COUNTERS, "node", increment).await?;
        if next > wire::rights::MAX_NODE {
            return Err(Error::Refused(
                "the cluster has used up all node numbers: reuse the directory of a machine that \
                 has joined, or copy the data to a new cluster"
                    .to_owned(),
            ));
        }
        // A concurrent retry at another coordinator may have assigned a number first.
        writer.update(KEYS, key, |node: Option<u64>| Ok(node.unwrap_or(next))).await
    }

    /// Checks that this coordinator can connect to the joining machine.
    pub(super) async fn probe(&self, addresses: &[String]) -> Result<(), Error> {
        for text in addresses {
            let address = text.parse().ok().filter(|address| !matches!(address, Address::Unix(_)));
            let address =
                address.ok_or_else(|| Error::Invalid(format!("{text:?} is not a TCP address")))?;
            let deadline = self.world.clock.now() + PROBE_TIMEOUT;
            let reason = match self.world.until(deadline, self.world.net.connect(&address)).await {
                Ok(Ok(_)) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timed out".to_owned(),
            };
            return Err(Error::Refused(format!(
                "the cluster cannot connect to this machine at {address} ({reason}): check \
                 --advertise and the firewall"
            )));
        }
        Ok(())
    }
}

/// The grants of `token`, and those that the node had before. The token's user and its rights on a
/// volume replace the earlier ones.
fn grants_after_join(
    node: u64,
    token: &TokenRecord,
    disks: usize,
    known: Option<&NodeRecord>,
) -> BTreeSet<Grant> {
    let mut grants = grants_for(node, &token.roles, disks, token.job_user().as_ref());
    grants.extend(token.volumes.iter().cloned().map(Grant::Volume));
    let is_kept = |grant: &&Grant| match grant {
        Grant::Jobs(_) => !token.roles.contains(&GrantKind::Jobs),
        Grant::Volume(old) => token.volumes.iter().all(|new| new.name != old.name),
        _ => true,
    };
    grants.extend(known.iter().flat_map(|record| &record.grants).filter(is_kept).cloned());
    grants
}

fn check_request(request: &proto::JoinRequest, token: &TokenRecord, now: i64) -> Result<(), Error> {
    let skew = request.time.abs_diff(now);
    if skew > CLOCK_SKEW.as_secs() / 2 {
        return Err(Error::Refused(format!(
            "this machine's clock differs from the coordinator's by {skew} seconds, too much to \
             check certificates: set the clock"
        )));
    }
    if request.disks as usize > MAX_DISKS || request.addresses.len() > MAX_DISKS + 2 {
        return Err(Error::Invalid(format!("a node has at most {MAX_DISKS} disks")));
    }
    let is_server = [GrantKind::Coordinator, GrantKind::Block, GrantKind::Worker]
        .iter()
        .any(|role| token.roles.contains(role));
    if !is_server && !request.addresses.is_empty() {
        return Err(Error::Invalid("the token has no server role".to_owned()));
    }
    Ok(())
}

/// Checks that `token` lets a machine run the servers of `node`. `servers` are the cluster's.
fn check_roles(node: u64, token: &TokenRecord, servers: &[Grant]) -> Result<(), Error> {
    if !token.roles.contains(&GrantKind::Block) {
        return Err(Error::Invalid("disks need a token with the block role".to_owned()));
    }
    let has_coordinator = servers.contains(&Grant::Coordinator(NodeId(node)));
    if has_coordinator && !token.roles.contains(&GrantKind::Coordinator) {
        return Err(Error::Refused(format!(
            "the disks belong to node {node}, which has a coordinator: use a token with that role \
             too, or remove the coordinator with `plumeria raft remove`"
        )));
    }
    Ok(())
}

/// Refuses a revoked key or node, and the address of another node. `adopted` is the node whose disks
/// the machine has.
fn check_conflicts(
    nodes: &[NodeRecord],
    revoked: &BTreeSet<u64>,
    (key, adopted): (&str, Option<u64>),
    machine: &Machine,
) -> Result<(), Error> {
    if let Some(node) = adopted.filter(|node| revoked.contains(node)) {
        return Err(Error::Refused(format!(
            "the disks belong to node {node}, which was revoked or removed: empty them, and join \
             with a new directory"
        )));
    }
    for record in nodes {
        let (node, other) = (record.node, &record.machine);
        if let Some(owner) = adopted.filter(|owner| record.key == key && *owner != node) {
            return Err(Error::Refused(format!(
                "this machine is node {node}, but the disks belong to node {owner}: join with a \
                 new directory"
            )));
        }
        if record.key == key && revoked.contains(&node) {
            return Err(revoked_error(node));
        }
        let same_address =
            !machine.host.is_empty() && (&other.host, other.port) == (&machine.host, machine.port);
        if record.key != key && adopted != Some(node) && same_address && !record.removed {
            return Err(Error::Refused(format!(
                "node {node} already uses port {} of {}: remove it with `plumeria node remove \
                 {node}`, or choose another --port",
                other.port, other.host
            )));
        }
    }
    Ok(())
}

/// The highest number that is in use. The nodes of some `servers` may not have a record yet.
fn highest_number(
    nodes: &[NodeRecord],
    revoked: &BTreeSet<u64>,
    me: u64,
    servers: &[Grant],
) -> u64 {
    let numbers = nodes.iter().map(|record| record.node).chain(revoked.iter().copied());
    highest_taken(
        numbers.chain([me]),
        nodes.iter().flat_map(|record| &record.grants).chain(servers),
    )
}
