//! The changes that a node makes to its own record: more disks, and a new name or place.

use wire::{
    NodeId,
    auth::{Grant, Principal},
    pki::{CertificateInfo, SigningRequest, requested_lifetime},
};
use world::notes::{Topic, note_change};

use super::Enrollment;
use crate::{
    catalog::NODES,
    error::Error,
    proto,
    record::{Machine, NodeRecord, disk_of},
};

impl Enrollment {
    /// Issues the certificate of `caller` again, with the grant of one more block server.
    pub(super) async fn grant_disk(
        &self,
        caller: &Principal,
        request: proto::AddDiskRequest,
    ) -> Result<String, Error> {
        let (node, server) = (caller.node, NodeId(request.server));
        let issuer = self.issuer().await?;
        let old = issuer.verify(&request.certificate)?;
        let signing_request = SigningRequest::from_pem(&request.signing_request)?;
        let record = self.own_record(node).await?;
        let key = signing_request.key_fingerprint();
        if old.principal.node != node || key != old.key_fingerprint || key.to_string() != record.key
        {
            return Err(Error::Refused(format!("the key is not that of node {node}")));
        }
        // Hand-written configurations have arbitrary IDs.
        let is_taken = |other: &NodeRecord| {
            let ids = [Grant::Block(server), Grant::Coordinator(server)];
            other.node != node && ids.iter().any(|grant| other.grants.contains(grant))
        };
        if disk_of(server).is_none_or(|(owner, _)| owner != node)
            || self.catalog.nodes().await?.iter().any(is_taken)
        {
            return Err(Error::Refused(format!("node {node} may not run block server {server}")));
        }
        self.probe(std::slice::from_ref(&request.address)).await?;

        let mut grants = old.principal.grants;
        grants.insert(Grant::Block(server));
        let principal = Principal::new(caller.cluster, node, grants);
        let (now, lifetime) = (self.world.clock.wall(), requested_lifetime(&request.certificate)?);
        let certificate = issuer.issue(&signing_request, &principal, now, lifetime)?;
        let issued = CertificateInfo::from_pem(&certificate)?;
        self.change_record(node, |old| NodeRecord::new(&issued, old.machine)).await?;
        tracing::info!(node, %server, "a node has added a disk");
        note_change(
            Topic::Disk,
            Some(node),
            format!("node {node} has a new disk, for block server {server}"),
        );
        Ok(certificate)
    }

    /// Stores the name and place of the machine of `node`.
    pub(super) async fn record_machine(&self, node: u64, machine: Machine) -> Result<(), Error> {
        if self.own_record(node).await?.machine == machine {
            return Ok(());
        }
        self.change_record(node, |old| NodeRecord { machine: machine.clone(), ..old }).await?;
        let Machine { name, domain, host, port } = machine;
        let text =
            format!("node {node} is now {name}, at {host} port {port}, in the domain {domain}");
        note_change(Topic::Node, Some(node), text);
        Ok(())
    }

    async fn own_record(&self, node: u64) -> Result<NodeRecord, Error> {
        present(node, self.catalog.get(NODES, &node.to_string()).await?)
    }

    async fn change_record(
        &self,
        node: u64,
        change: impl Fn(NodeRecord) -> NodeRecord + Send + Sync,
    ) -> Result<(), Error> {
        let change = |stored| present(node, stored).map(&change);
        self.catalog.update(NODES, &node.to_string(), change).await
    }
}

fn present(node: u64, stored: Option<NodeRecord>) -> Result<NodeRecord, Error> {
    match stored {
        Some(record) if record.removed => Err(super::revoked_error(node)),
        Some(record) => Ok(record),
        // The node's next poll creates the record.
        None => Err(Error::Unreachable(format!("node {node} is not recorded yet"))),
    }
}
