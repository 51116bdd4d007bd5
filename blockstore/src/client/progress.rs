//! Sizes requests by the progress of earlier ones, and fails those whose chain makes none.

use std::sync::Arc;

use world::{Budget, Time};

use super::{
    ClientCore,
    group_state::GroupState,
    split_range,
    window::{Admission, Window},
};
use crate::{
    disk::Offset, error::Error, flow::Direction, ids::ServerId, map::ServerState,
    timing::DIAGNOSIS_TIMEOUT,
};

impl ClientCore {
    pub(super) fn deadline(&self) -> Time {
        self.world.clock.now() + self.config.deadline
    }

    /// Builds the error for a request that timed out, naming the servers that most likely blocked
    /// it.
    pub(super) async fn stalled(&self, state: &GroupState) -> Error {
        let blocked_by = state.tracker.lock().blocked_by;
        let chain = self.chain(state);
        let deadline = self.world.clock.now() + DIAGNOSIS_TIMEOUT;
        let servers = match self.map.servers(deadline).await {
            Ok(servers) => servers,
            Err(_) if blocked_by.is_none() => return Error::Unreachable,
            Err(_) => Vec::new(),
        };
        let in_chain = |server: ServerId| {
            chain.as_ref().is_none_or(|chain| chain.members.iter().any(|m| m.server == server))
        };
        let down: Vec<String> = servers
            .iter()
            .filter(|info| {
                matches!(
                    info.state,
                    ServerState::Down | ServerState::Expected | ServerState::Suspect
                )
            })
            .filter(|info| in_chain(info.server))
            .map(|info| info.server.to_string())
            .collect();
        let head = chain.and_then(|chain| chain.members.first().map(|member| member.server));
        let server = match (down.is_empty(), blocked_by.or(head)) {
            (false, _) => down.join(", "),
            (true, Some(server)) => server.to_string(),
            (true, None) => "of the chain".to_owned(),
        };
        Error::Stalled { server }
    }

    /// Awaits `work` until `deadline`, or for as long as the chain at `at` makes progress.
    pub(super) async fn with_deadline<R>(
        &self,
        (at, direction): (u64, Direction),
        mut deadline: Time,
        work: impl Future<Output = Result<R, Error>>,
    ) -> Result<R, Error> {
        let mut work = std::pin::pin!(work);
        loop {
            if let Ok(result) = self.world.until(deadline, &mut work).await {
                return result;
            }
            let state = self.group_at(at);
            deadline = self.extend(deadline, &state, direction);
            if deadline <= self.world.clock.now() {
                return Err(self.stalled(&state).await);
            }
        }
    }

    /// Moves `deadline` to a whole timeout after the group's last large transfer.
    pub(super) fn extend(&self, deadline: Time, state: &GroupState, direction: Direction) -> Time {
        deadline.max(state.advanced.lock()[direction as usize] + self.config.deadline)
    }

    pub(super) fn window(&self, direction: Direction) -> &Arc<Window> {
        &self.windows[direction as usize]
    }

    /// Splits a range into requests.
    pub(super) fn split(
        &self,
        direction: Direction,
        at: Offset,
        length: u64,
    ) -> impl Iterator<Item = (u64, u64)> + use<> {
        split_range(at.0, length, self.window(direction).request_size(length, self.config.piece))
    }

    /// Records the success of a request that was `sent` to the group of `state`.
    pub(super) fn note_transfer(
        &self,
        state: &GroupState,
        (direction, bytes): (Direction, u64),
        admission: Option<Admission>,
        sent: Time,
    ) {
        Budget::of(&self.world).earn(bytes);
        if let Some(admission) = admission {
            let now = self.world.clock.now();
            state.advanced.lock()[direction as usize] = now;
            admission.complete(sent, now);
        }
    }
}
