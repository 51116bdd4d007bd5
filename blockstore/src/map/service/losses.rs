//! The leader's side of [journal losses](crate::map::JournalLoss).

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::MapServer;
use crate::{
    disk::Fence,
    ids::{ServerId, Volume},
    map::{
        JournalLoss, LossRequest,
        api::{MapError, no_losses},
        machine::Command,
    },
};

/// The version from which on the map records losses.
const LOSS_VERSION: wire::Version = wire::Version(6);
/// How long a recovery counts as blocked after its last report.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);

/// The recoveries that wait for a consent, with the expiry of their reports.
#[derive(Default)]
pub(super) struct BlockedRecoveries(BTreeMap<Fence, (JournalLoss, Time)>);

impl BlockedRecoveries {
    fn current(&mut self, now: Time) -> &mut BTreeMap<Fence, (JournalLoss, Time)> {
        self.0.retain(|_, (_, expiry)| now < *expiry);
        &mut self.0
    }
}

impl MapServer {
    /// See [`crate::map::MapService::journal_loss`].
    pub(super) async fn handle_loss(
        &self,
        request: LossRequest,
        deadline: Time,
    ) -> Result<bool, MapError> {
        self.check_leader_or_refuse(deadline).await?;
        match request {
            LossRequest::Report { session, volume, servers, recoverer } => {
                // A mount from before a disaster sees the rebuilt map while all servers are down.
                if self.with_map(|map| map.fences.contains(recoverer)) {
                    return Err(MapError::Refused("the recovering session is fenced".to_owned()));
                }
                self.note_blocked_recovery(session, volume, servers)
            }
            _ if self.log.version() < LOSS_VERSION => Err(no_losses()),
            LossRequest::Accept(loss) => {
                let (session, now) = (loss.session, self.world.clock.wall().seconds);
                let loss = JournalLoss { accepted_at: Some(now), ..loss };
                self.propose(&Command::AcceptLoss(loss), deadline).await?;
                self.leader.lock().blocked_recoveries.0.remove(&session);
                tracing::warn!(session = session.0, "an operator has accepted the loss of syncs");
                Ok(true)
            }
            LossRequest::Acknowledge(session) => {
                self.propose(&Command::AcknowledgeLoss(session), deadline).await.map(|_| false)
            }
        }
    }

    fn note_blocked_recovery(
        &self,
        session: Fence,
        volume: Volume,
        servers: Vec<ServerId>,
    ) -> Result<bool, MapError> {
        let (is_accepted, name) = self.with_map(|map| {
            let name = map.catalog.name_of(volume).filter(|_| map.fences.contains(session));
            (map.losses.contains_key(&session), name.map(str::to_owned))
        });
        if !is_accepted {
            let unknown = || MapError::Refused("no such session awaits recovery".to_owned());
            let loss = JournalLoss::new(session, name.ok_or_else(unknown)?, servers);
            let (now, mut leader) = (self.world.clock.now(), self.leader.lock());
            leader.blocked_recoveries.current(now).insert(session, (loss, now + REPORT_LIFETIME));
        }
        Ok(is_accepted)
    }

    /// The accepted losses and the blocked recoveries, by session.
    pub(super) fn journal_losses(&self) -> Vec<JournalLoss> {
        let mut all = self.with_map(|map| map.losses.clone());
        let (now, mut leader) = (self.world.clock.now(), self.leader.lock());
        for (session, (loss, _)) in leader.blocked_recoveries.current(now) {
            all.entry(*session).or_insert_with(|| loss.clone());
        }
        all.into_values().collect()
    }
}
