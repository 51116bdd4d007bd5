//! Coordination between shards, run by the leader of the home shard.
//!
//! The leader announces session changes to the other shards and executes recorded group moves.
//! Every step is idempotent, and the remaining work is derived from the tables, so a new leader can
//! resume it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt, future::join_all};
use world::{Task, Time, World, background};

use super::{Inner, Server};
use crate::{
    protocol::{
        error::Error,
        group::{LockGroup, MoveId, Shard},
        message::{
            Command, GroupCommand, GroupPart, GroupReply, GroupRow, LoadRow, LockOp, SessionUpdate,
        },
        name::SessionId,
        service::Service,
    },
    table::Table,
};

/// The maximum number of spans in one page of a group transfer.
pub(super) const MAX_PAGE_PIECES: usize = 2048;
/// The minimum interval between two rounds of a coordination task.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(5);
/// The pause after a failed round.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of a call to another shard.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// A server's clients for all shards, and its coordination tasks.
#[derive(Default)]
pub struct Peers {
    shards: Vec<Arc<dyn Service>>,
    tasks: Vec<Task>,
}

impl Peers {
    pub(super) fn end(&mut self) {
        self.shards.clear();
        self.tasks.drain(..).for_each(|task| task.abort());
    }
}

/// What one shard has acknowledged to this leader.
#[derive(Default)]
struct Acknowledged {
    /// The newest session that the shard knows.
    newest_known: SessionId,
    died: BTreeSet<SessionId>,
    ended: BTreeSet<SessionId>,
}

impl Acknowledged {
    /// Removes what the shard has acknowledged from `update`. Returns `None` if nothing is left.
    fn unacknowledged(&self, mut update: SessionUpdate) -> Option<SessionUpdate> {
        update.died.retain(|session| !self.died.contains(session));
        update.ended.retain(|session| !self.ended.contains(session));
        let is_empty =
            update.died.is_empty() && update.ended.is_empty() && update.until == self.newest_known;
        (!is_empty).then_some(update)
    }

    /// Forgets the sessions that `table` no longer lists, and so never announces again.
    fn forget_dropped(&mut self, table: &Table) {
        self.died.retain(|session| table.lists(*session));
        self.ended.retain(|session| table.lists(*session));
    }
}

impl Server {
    /// Combines one coordinator's servers into a sharded service. `peers` reach each shard's
    /// current leader. Both slices are indexed by shard number.
    pub fn join(servers: &[Arc<Self>], peers: &[Arc<dyn Service>]) {
        let siblings: Vec<Weak<Self>> = servers.iter().map(Arc::downgrade).collect();
        for server in servers {
            // A repeated call keeps the first list.
            let _ = server.siblings.set(siblings.clone());
            let mut tasks = Vec::new();
            if server.shard == Shard::HOME {
                let world = &server.world;
                let announcer =
                    announce_sessions(Arc::downgrade(server), world.clone(), peers.to_vec());
                let moves = execute_moves(Arc::downgrade(server), world.clone(), peers.to_vec());
                tasks.push(background::spawn(world, "shard updates", announcer));
                tasks.push(background::spawn(world, "lock group moves", moves));
            }
            *server.peers.lock() = Peers { shards: peers.to_vec(), tasks };
        }
    }

    /// Counts requests per group. Rejects home-only operations on other shards.
    pub(super) fn count_requests(&self, ops: &[LockOp]) -> Result<(), Error> {
        for op in ops {
            let name = match op {
                LockOp::Acquire(acquire) => acquire.need.start(),
                LockOp::Release(held) | LockOp::Downgrade(held) => held.span.start(),
                LockOp::Hint { names, .. } => match names.first() {
                    Some(name) => *name,
                    None => continue,
                },
                LockOp::Claim { .. } | LockOp::Able if self.shard != Shard::HOME => {
                    return Err(Error::Protocol(format!("only the home shard accepts {op:?}")));
                }
                LockOp::Claim { .. }
                | LockOp::Able
                | LockOp::Cancel(_)
                | LockOp::Seen(_)
                | LockOp::At(..) => {
                    continue;
                }
            };
            let group = usize::from(LockGroup::of(name).number());
            self.request_counts[group].fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn loads(&self) -> Vec<LoadRow> {
        let mut rows = self.look(|table| table.loads());
        for row in &mut rows {
            let count = &self.request_counts[usize::from(row.group.number())];
            row.asked = count.load(Ordering::Relaxed);
        }
        rows
    }

    /// Makes a session expire even though it keeps renewing. Other shards forward this to home.
    pub(super) fn fence(
        self: &Arc<Self>,
        inner: &mut Inner,
        session: SessionId,
        hopeless: bool,
        now: Time,
    ) {
        if self.shard == Shard::HOME {
            return inner.leases.stop_renewing(session, now);
        }
        let Some(home) = self.peers.lock().shards.first().cloned() else { return };
        let deadline = now + self.config.lease;
        self.world.spawn("lock-accuse", async move {
            // On failure the next check for slow holders retries.
            let _ = home.accuse(session, hopeless, deadline).await;
        });
    }

    /// Sends session updates to one shard until the shard is up to date.
    async fn update_shard(
        &self,
        peer: &dyn Service,
        acked: &mut Acknowledged,
    ) -> Result<(), Error> {
        loop {
            let update = self.look(|table| table.session_update(acked.newest_known));
            let Some(update) = acked.unacknowledged(update) else { return Ok(()) };
            let deadline = self.world.clock.now() + RPC_TIMEOUT;
            let command = GroupCommand::News(update.clone());
            let GroupReply::Met(newest_known) = peer.direct(command, deadline).await? else {
                return Err(Error::Protocol("unexpected reply to a session update".to_owned()));
            };
            let is_known = |session: &SessionId| *session <= newest_known;
            acked.died.extend(update.died.into_iter().filter(is_known));
            acked.ended.extend(update.ended.into_iter().filter(is_known));
            acked.newest_known = newest_known;
            if newest_known >= update.until {
                return Ok(());
            }
        }
    }

    /// Drops the ended sessions that every shard has acknowledged.
    async fn drop_ended_sessions(
        &self,
        acked: &BTreeMap<Shard, Acknowledged>,
    ) -> Result<(), Error> {
        let mut ended = self.look(|table| table.session_update(SessionId(0))).ended;
        ended.retain(|session| acked.values().all(|acked| acked.ended.contains(session)));
        if ended.is_empty() {
            return Ok(());
        }
        let deadline = self.world.clock.now() + RPC_TIMEOUT;
        let command = Command::Group(GroupCommand::Ended(ended));
        self.propose(command, deadline).await.map(|_| ())
    }

    /// Executes one move, resuming from whichever step it has reached.
    async fn execute_move(
        &self,
        row: &GroupRow,
        to: Shard,
        by: MoveId,
        peers: &[Arc<dyn Service>],
    ) -> Result<(), Error> {
        let group = row.group;
        let at = |shard: Shard| {
            let missing = || Error::Protocol(format!("{shard:?} is not configured here"));
            peers.get(shard.0 as usize).ok_or_else(missing)
        };
        let (source, destination) = (at(row.shard)?, at(to)?);
        let deadline = || self.world.clock.now() + RPC_TIMEOUT;
        let mut part = GroupPart::probe();
        let mut frozen = false;
        loop {
            let adopt = GroupCommand::Adopt { group, by, part };
            let needs = match destination.direct(adopt, deadline()).await? {
                GroupReply::Done => break,
                GroupReply::Needs(name) => name,
                // Retry after the sessions have been announced to the destination.
                GroupReply::Met(_) => return Err(Error::Unmet),
                GroupReply::Refused => {
                    return Err(Error::Protocol(format!("{to:?} refused to adopt {group:?}")));
                }
            };
            if !frozen {
                let freeze = GroupCommand::Freeze { group, by };
                if source.direct(freeze, deadline()).await? != GroupReply::Done {
                    return Err(Error::Straddles);
                }
                frozen = true;
            }
            part = source.export(group, by, needs, deadline()).await?;
        }
        source.direct(GroupCommand::Forget { group, by }, deadline()).await?;
        let placed = Command::Group(GroupCommand::Placed { group, by });
        self.propose(placed, deadline()).await?;
        tracing::info!(group = group.number(), from = row.shard.0, to = to.0, "lock group moved");
        Ok(())
    }
}

/// Announces session changes to all shards while this server leads the home shard.
async fn announce_sessions(server: Weak<Server>, world: World, peers: Vec<Arc<dyn Service>>) {
    let Some(mut moves) = server.upgrade().map(|server| server.engine.moves()) else { return };
    let mut term = None;
    let mut acked: BTreeMap<Shard, Acknowledged> = BTreeMap::new();
    let mut seen = None;
    loop {
        let Some(server) = server.upgrade() else { return };
        let leading = server.engine.leading();
        if leading != term {
            (term, seen) = (leading, None);
            acked.clear();
        }
        let (shards, version) = server.look(|table| (table.shards(), table.control_version()));
        let mut pause = server.config.lease / 20;
        if term.is_some() && shards > 1 && seen != Some(version) {
            for shard in 1..shards {
                acked.entry(Shard(shard)).or_default();
            }
            let updates = acked.iter_mut().map(|(shard, acked)| {
                let (server, peer) = (&server, peers.get(shard.0 as usize));
                async move {
                    match peer {
                        Some(peer) => server.update_shard(peer.as_ref(), acked).await,
                        None => Err(Error::Protocol(format!("{shard:?} is not configured here"))),
                    }
                }
            });
            let results = join_all(updates).await;
            let dropped = server.drop_ended_sessions(&acked).await;
            server.look(|table| acked.values_mut().for_each(|it| it.forget_dropped(table)));
            let failed = results.into_iter().chain([dropped]).find_map(Result::err);
            match failed {
                None => seen = Some(version),
                Some(error) => {
                    background::failed(&error);
                    tracing::debug!(%error, "cannot send a session update to a shard; retrying");
                    pause = RETRY_INTERVAL;
                }
            }
        } else {
            background::succeeded();
        }
        drop(server);
        world.clock.sleep(MIN_ROUND_INTERVAL).await;
        // A timeout and a table change both start the next round.
        let _ = world.until(world.clock.now() + pause, moves.next()).await;
    }
}

/// Executes recorded moves one at a time while this server leads the home shard.
async fn execute_moves(server: Weak<Server>, world: World, peers: Vec<Arc<dyn Service>>) {
    let Some(mut moves) = server.upgrade().map(|server| server.engine.moves()) else { return };
    loop {
        let Some(server) = server.upgrade() else { return };
        let recorded_shards = server.look(|table| table.shards()) as usize;
        let mut pause = server.config.lease / 20;
        let mut has_failed = false;
        if server.engine.leading().is_some() {
            let deadline = world.clock.now() + RPC_TIMEOUT;
            if recorded_shards < peers.len() {
                let shards = u32::try_from(peers.len()).unwrap_or(Shard::MAX_COUNT);
                let command = Command::Group(GroupCommand::Shards(shards));
                if let Err(error) = server.propose(command, deadline).await {
                    tracing::debug!(%error, "cannot record the shard count; retrying");
                }
            }
            let rows = server.look(|table| table.assignment()).groups;
            for row in rows {
                let Some((to, by)) = row.moving else { continue };
                if let Err(error) = server.execute_move(&row, to, by, &peers).await {
                    background::failed(&error);
                    tracing::debug!(%error, group = row.group.number(), "lock group move failed; retrying");
                    (pause, has_failed) = (RETRY_INTERVAL, true);
                }
            }
        }
        if !has_failed {
            background::succeeded();
        }
        drop(server);
        world.clock.sleep(MIN_ROUND_INTERVAL).await;
        let _ = world.until(world.clock.now() + pause, moves.next()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::message::{Client, Kind};

    #[test]
    fn acknowledgements_end_with_their_sessions() {
        let mut table = Table::new();
        for nonce in 1..=3 {
            let (owner, host) = (String::new(), String::new());
            let client = Client { owner, host, kind: Kind::Tool, able: false, nonce };
            table.handle(Command::Open { client, replace: false });
        }
        table.handle(Command::Close(SessionId(1)));
        table.handle(Command::Expire(SessionId(2)));
        let [died, ended] = [[1, 2].map(SessionId).into(), [SessionId(1)].into()];
        let mut acked = Acknowledged { newest_known: SessionId(3), died, ended };
        acked.forget_dropped(&table);
        assert_eq!((acked.died, acked.ended), ([SessionId(2)].into(), BTreeSet::new()));
    }
}
