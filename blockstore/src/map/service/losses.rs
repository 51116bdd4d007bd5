//! The leader's side of [journal losses](crate::map::JournalLoss).

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::{MapServer, local_map::View};
use crate::{
    disk::Fence,
    ids::{ServerId, Volume},
    map::{JournalLoss, LossRequest, api::MapError, machine::Command},
};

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

    /// Records a report, unless the loss is accepted. Returns whether it is.
    fn record(
        &mut self,
        View { map, now, .. }: View<'_>,
        session: Fence,
        volume: Volume,
        servers: Vec<ServerId>,
    ) -> Result<bool, MapError> {
        if map.losses.contains_key(&session) {
            return Ok(true);
        }
        let name = map.catalog.name_of(volume).filter(|_| map.fences.contains(session));
        let unknown = || MapError::Refused("no such session awaits recovery".to_owned());
        let loss = JournalLoss::new(session, name.ok_or_else(unknown)?.to_owned(), servers);
        self.current(now).insert(session, (loss, now + REPORT_LIFETIME));
        Ok(false)
    }

    /// The accepted losses and the blocked recoveries, by session.
    pub(super) fn with_accepted_losses(&mut self, view: View<'_>) -> Vec<JournalLoss> {
        let mut all = view.map.losses.clone();
        for (session, (loss, _)) in self.current(view.now) {
            all.entry(*session).or_insert_with(|| loss.clone());
        }
        all.into_values().collect()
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
                if self.map.read(|map| map.fences.contains(recoverer)) {
                    return Err(MapError::Refused("the recovering session is fenced".to_owned()));
                }
                self.decide(|it, view| it.blocked_recoveries.record(view, session, volume, servers))
            }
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
}
