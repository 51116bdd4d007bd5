//! Starts, observes and finishes a replacement of the CA in the registry.

use std::{collections::BTreeMap, time::Duration};

use wire::{ClusterId, pki::Authority};
use world::{Address, World};

use crate::{
    ca_record::CaRecord, catalog::Catalog, client::EnrollmentClient, error::Error,
    record::NodeRecord,
};

/// The [`CaRecord`], in the child [`RECORD`].
pub(crate) const CA: &str = "/cluster/ca";
pub(crate) const RECORD: &str = "record";
/// For each node number, the fingerprint of the last new CA to which the node has switched.
pub(crate) const ISSUERS: &str = "/cluster/issuers";

/// The time in which all processes of a machine load the files that one of them has written.
const RELOAD_TIME: Duration = Duration::from_secs(3);

/// A replacement of the CA during which the previous CA is still trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaProgress {
    /// When the replacement started, in seconds since 1970.
    pub started_at: i64,
    /// The nodes that may still use a certificate of the previous CA.
    pub waiting: Vec<NodeRecord>,
}

/// Gives the key of `new` to a majority of `coordinators`, and records `new` as the cluster's CA.
/// The nodes then switch by themselves.
///
/// # Errors
/// If `new` has expired or was in use before, another replacement is unfinished, or too few
/// coordinators answer within `timeout`. The cluster then keeps its CA.
pub async fn start_ca_replacement(
    world: &World,
    catalog: &Catalog,
    (cluster, coordinators): (ClusterId, &[Address]),
    new: &Authority,
    timeout: Duration,
) -> Result<(), Error> {
    let (current, now) = (new.certificate_pem(), world.clock.wall());
    if new.expires_at() <= now {
        return Err(Error::Invalid("the new CA has expired".to_owned()));
    }
    let stored = catalog.ca_record().await?;
    if stored.as_ref().is_some_and(|stored| stored.current == current) {
        return Ok(());
    }
    check_successor(stored.as_ref(), &current)?;
    let (mut prepared, mut failures) = (Vec::new(), Vec::new());
    for address in coordinators {
        let mut client = EnrollmentClient::new(world, cluster, std::slice::from_ref(address));
        match client.prepare_ca(new, timeout).await {
            Ok(reply) => prepared.push(reply),
            Err(error) => failures.push(error.to_string()),
        }
    }
    let is_majority = 2 * prepared.len() > coordinators.len();
    let Some(reply) = prepared.pop().filter(|_| is_majority) else {
        return Err(Error::Refused(format!(
            "a majority of the coordinators must store the new CA: {}",
            failures.join("; ")
        )));
    };
    let record = CaRecord {
        current,
        previous: reply.previous,
        cross_certificate: reply.cross_certificate,
        previous_is_retired: false,
        started_at: now.seconds,
    };
    let change = |stored: Option<CaRecord>| match stored {
        Some(stored) if stored.current == record.current => Ok(stored),
        Some(stored) if stored.current != record.previous || !stored.previous_is_retired => {
            Err(Error::Refused("another command has just replaced the CA".to_owned()))
        }
        _ => Ok(record.clone()),
    };
    catalog.update(CA, RECORD, change).await
}

fn check_successor(stored: Option<&CaRecord>, new: &str) -> Result<(), Error> {
    let reason = match stored {
        Some(stored) if stored.previous == new => {
            "this is the cluster's previous CA: use a new one"
        }
        Some(stored) if !stored.previous_is_retired => {
            "another replacement of the CA is unfinished: end it with `plumeria cert replace-ca \
             --finish`"
        }
        _ => return Ok(()),
    };
    Err(Error::Refused(reason.to_owned()))
}

impl Catalog {
    /// Returns the unfinished replacement of the CA, if there is one.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn ca_replacement(&self) -> Result<Option<CaProgress>, Error> {
        let Some(record) = self.unfinished_ca_record().await? else { return Ok(None) };
        let waiting = self.waiting_nodes(&record).await?;
        Ok(Some(CaProgress { started_at: record.started_at, waiting }))
    }

    /// Makes the nodes refuse the previous CA, if no node still uses it. With `force`, only the
    /// coordinators count. Returns the nodes that are in the way.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn finish_ca_replacement(&self, force: bool) -> Result<Vec<NodeRecord>, Error> {
        let Some(record) = self.unfinished_ca_record().await? else { return Ok(Vec::new()) };
        let mut waiting = self.waiting_nodes(&record).await?;
        waiting.retain(|node| !force || node.coordinator().is_some());
        if waiting.is_empty() {
            self.world.clock.sleep(RELOAD_TIME).await;
            self.store_ca_record(&CaRecord { previous_is_retired: true, ..record }).await?;
        }
        Ok(waiting)
    }

    pub(crate) async fn ca_record(&self) -> Result<Option<CaRecord>, Error> {
        self.get(CA, RECORD).await
    }

    /// Stores `record`, unless the stored one is as new.
    pub(crate) async fn store_ca_record(&self, record: &CaRecord) -> Result<(), Error> {
        let change = |stored: Option<CaRecord>| {
            let kept = stored.filter(|stored| !record.supersedes(Some(stored)));
            Ok(kept.unwrap_or_else(|| record.clone()))
        };
        self.update(CA, RECORD, change).await
    }

    async fn unfinished_ca_record(&self) -> Result<Option<CaRecord>, Error> {
        Ok(self.ca_record().await?.filter(|record| !record.previous_is_retired))
    }

    /// A node whose certificate has expired must renew it anyway, and then gets one of the new CA.
    /// Only a coordinator would sign its own with the previous key.
    async fn waiting_nodes(&self, record: &CaRecord) -> Result<Vec<NodeRecord>, Error> {
        let issuers: BTreeMap<String, String> = self.named(ISSUERS).await?.into_iter().collect();
        let (revoked, mut nodes) = (self.revoked().await?, self.nodes().await?);
        let (new, now) = (record.state().fingerprint, self.world.clock.wall().seconds);
        nodes.retain(|node| {
            !node.removed
                && !revoked.contains(&node.node)
                && issuers.get(&node.node.to_string()) != Some(&new)
                && (node.coordinator().is_some() || node.expires_at >= now)
        });
        Ok(nodes)
    }
}
