//! Collects the inventories of the block servers.
//!
//! Block servers keep calling the coordinators' addresses. The survey answers in place of the map:
//! it asks each caller for its inventory, and grants no lease.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use world::{Time, World};

use super::report::Report;
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{Incarnation, ServerId, Volume},
    map::{
        Change, LossRequest, MapError, MapService, MapView, Publication, ReplicaActivity,
        ReplicaReport, ServerInfo, ViewUpdate,
        api::{MapReply, MapRequest},
    },
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::{Claim, MapStatus, Stamp},
        inventory::{Inventory, REBUILD_IN_PROGRESS},
        link::{Answer, Call, Checked, Heartbeat, Notice, Verdict},
        machines::{MachineReport, MachineStatus},
        settings::{Rates, Setting},
    },
    snapshot::{self, Catalog},
};

/// A server that has not called for this long is taken to have stopped.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// A [`MapService`] that only collects reports.
pub struct Survey {
    world: World,
    /// The servers that have called, by number and data directory.
    contacts: Mutex<BTreeMap<(ServerId, u128), Contact>>,
}

#[derive(Default)]
struct Contact {
    last_call: Time,
    incarnation: Incarnation,
    stamp: Option<Stamp>,
    scanned: u16,
    inventory: Option<Arc<Inventory>>,
}

/// The state of a survey.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Progress {
    /// The reports of the servers that are running.
    pub reports: Vec<Report>,
    /// The servers that have called and not reported yet, each with the part of its blocks that it
    /// has listed, from 0 to 1.
    pub scanning: BTreeMap<ServerId, f64>,
}

impl Survey {
    /// Starts a survey. Serve it at a coordinator's address.
    #[must_use]
    pub fn new(world: &World) -> Arc<Self> {
        Arc::new(Self { world: world.clone(), contacts: Mutex::default() })
    }

    /// What the servers have reported so far.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let now = self.world.clock.now();
        let mut contacts = self.contacts.lock();
        contacts.retain(|_, contact| now.since(contact.last_call) < CONTACT_TIMEOUT);
        let mut progress = Progress::default();
        for (&(server, directory), contact) in contacts.iter() {
            let Contact { incarnation, stamp, scanned, .. } = *contact;
            match contact.inventory.clone() {
                Some(inventory) => {
                    progress.reports.push(Report {
                        server,
                        directory,
                        incarnation,
                        stamp,
                        inventory,
                    });
                }
                None => {
                    progress.scanning.insert(server, f64::from(scanned) / f64::from(u16::MAX));
                }
            }
        }
        progress
    }
}

fn unavailable<T>() -> Result<T, MapError> {
    Err(MapError::NotYet(REBUILD_IN_PROGRESS.to_owned()))
}

#[async_trait]
impl MapService for Survey {
    async fn checked(&self, claim: Claim, call: Call, _: Time) -> Result<Checked, MapError> {
        let mut contacts = self.contacts.lock();
        let contact = contacts.entry((call.server(), claim.directory)).or_default();
        contact.last_call = self.world.clock.now();
        contact.scanned = claim.scanned;
        if let Call::Heartbeat(Heartbeat { incarnation, .. }) | Call::News(_, incarnation, _) = call
        {
            contact.incarnation = incarnation;
        }
        let stamp = claim.received.or(claim.recorded);
        if stamp != contact.stamp {
            // The server has restarted, or an old coordinator has answered it.
            (contact.stamp, contact.inventory) = (stamp, None);
        }
        contact.inventory = claim.inventory.or(contact.inventory.take());
        Ok(Checked::from(match contact.inventory {
            Some(_) => Answer::WrongMap(REBUILD_IN_PROGRESS.to_owned()),
            None => Answer::SendInventory,
        }))
    }

    async fn confirm(&self, _: ServerId, _: Incarnation, _: u64, _: Time) -> Result<(), MapError> {
        unavailable()
    }

    async fn chart(&self, _: u64, _: Time) -> Result<Option<MapView>, MapError> {
        unavailable()
    }

    async fn fence(&self, _: Fence, _: Time) -> Result<(), MapError> {
        unavailable()
    }

    async fn change(&self, _: Change, _: Time) -> Result<(), MapError> {
        unavailable()
    }

    async fn reserve(&self, _: Fence, _: SpaceRequest, _: Time) -> Result<u64, MapError> {
        unavailable()
    }

    async fn servers(&self, _: Time) -> Result<Vec<ServerInfo>, MapError> {
        unavailable()
    }

    async fn view_update(&self, _: u64, _: Time) -> Result<Option<ViewUpdate>, MapError> {
        unavailable()
    }

    async fn status(&self, _: Time) -> Result<MapStatus, MapError> {
        unavailable()
    }

    async fn notify(
        &self,
        _: (ServerId, Incarnation),
        _: Notice,
        _: Time,
    ) -> Result<Verdict, MapError> {
        Ok(Verdict::Declined)
    }

    /// A server that has its directory starts and reports. One with an empty directory waits.
    async fn check_disk(&self, report: DiskReport, _: Time) -> Result<DiskVerdict, MapError> {
        if report.directory.is_some() { Ok(DiskVerdict::Start) } else { unavailable() }
    }

    async fn replace_disk(&self, _: ServerId, _: Time) -> Result<(), MapError> {
        unavailable()
    }

    async fn configure(&self, _: Setting, _: Time) -> Result<(), MapError> {
        unavailable()
    }

    async fn report_usage(
        &self,
        _: (ServerId, Incarnation),
        _: u64,
        _: Time,
    ) -> Result<Rates, MapError> {
        unavailable()
    }

    async fn report_machine(&self, _: MachineReport, _: Time) -> Result<MachineStatus, MapError> {
        unavailable()
    }

    async fn check_adoption(&self, _: ServerId, _: u128, _: Time) -> Result<(), MapError> {
        unavailable()
    }

    async fn journal_loss(&self, _: LossRequest, _: Time) -> Result<bool, MapError> {
        unavailable()
    }

    async fn mark_formatted(&self, _: Time) -> Result<(), MapError> {
        unavailable()
    }

    async fn catalog(&self, _: Time) -> Result<Arc<Catalog>, MapError> {
        unavailable()
    }

    fn local_catalog(&self) -> Arc<Catalog> {
        Arc::default()
    }

    async fn follow(&self, _: Volume, _: Duration, _: Time) -> Result<Publication, MapError> {
        unavailable()
    }

    async fn call(&self, _: MapRequest, _: Time) -> Result<MapReply, MapError> {
        unavailable()
    }

    async fn replicas(
        &self,
        _: Volume,
        _: Option<ReplicaReport>,
        _: Time,
    ) -> Result<ReplicaActivity, MapError> {
        unavailable()
    }

    async fn snapshot(
        &self,
        _: Volume,
        _: snapshot::Command,
        _: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        unavailable()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::MAIN;

    /// A read replica takes a refusal and a catalog without its volume for a deletion.
    #[tokio::test]
    async fn clients_are_told_to_wait() {
        let survey = Survey::new(&World::real());
        let wait = unavailable::<()>().err();
        assert_eq!(survey.follow(MAIN, Duration::ZERO, Time::NEVER).await.err(), wait);
        assert_eq!(survey.catalog(Time::NEVER).await.err(), wait);
        assert_eq!(survey.mark_formatted(Time::NEVER).await.err(), wait);
    }
}
