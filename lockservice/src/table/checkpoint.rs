//! Encodes and decodes checkpoints of the lock table.

use std::io::{self, Write};

use prost::Message;
use replica::Image as _;

use super::{
    Session, State, Table,
    advisory::AdvisoryRequest,
    chunks::Chunks,
    directory::Placement,
    hold::Hold,
    queue::Waiter,
    slots::{GroupState, Slot},
};
use crate::protocol::{
    advisory::WaitMode,
    convert::{
        DecodeError, decode_client, decode_lock_request, decode_owner, decode_session_id,
        decode_span, encode_lock_request, encode_owner,
        groups::{
            decode_assignment, decode_group_at, decode_waiter, encode_group_at, encode_waiter,
        },
        millis,
        registry::decode_op_results,
        required,
    },
    group::{LockGroup, Shard},
    message::{GroupRow, Seq, Ticket},
    name::{Grant, Mode, Name, SessionId},
    proto,
};
use crate::registry::checkpoint::decode_tree;

/// A checkpoint is malformed, inconsistent or in an unsupported format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the lock table checkpoint: {0}")]
pub struct CorruptCheckpoint(pub String);

const FORMAT: u32 = 4;
/// No cluster reaches this value in any counter. A higher one could overflow with later commands.
const MAX_COUNTER: u64 = u64::MAX - (1 << 52);

/// A point-in-time image of a table.
pub(crate) struct TableImage {
    /// Everything except the pieces, already encoded.
    rest: Vec<u8>,
    pieces: Chunks,
}

impl replica::Image for TableImage {
    fn write(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.rest)?;
        for chunk in self.pieces.chunks() {
            let pieces = chunk.iter().map(|piece| proto::Piece {
                span: Some(proto::Span { start: piece.start.0, end: piece.end.0 }),
                owners: piece.hold.owners().into_iter().map(encode_owner).collect(),
            });
            // Protobuf decodes concatenated messages as one merged message.
            let part = proto::Checkpoint { pieces: pieces.collect(), ..Default::default() };
            out.write_all(&part.encode_to_vec())?;
        }
        Ok(())
    }
}

impl Table {
    /// Encodes the replicated state.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let written = Box::new(self.freeze()).write(&mut bytes);
        written.expect("writing to a Vec cannot fail");
        bytes
    }

    /// Captures the replicated state for writing later. The pieces, which may number millions, are
    /// shared copy-on-write; everything else is encoded now.
    #[must_use]
    pub(crate) fn freeze(&self) -> TableImage {
        let sessions = self.sessions.iter().map(|(session, row)| proto::SessionState {
            session: session.0,
            client: Some((&row.client).into()),
            seq: row.seq.0,
            newest: row.newest.0,
            live: row.state == State::Live,
            recoverer: match row.state {
                State::Dead { recoverer: Some(by) } => by.0,
                State::Dead { recoverer: None } | State::Live | State::Ended => 0,
            },
            tree_seq: row.tree_seq.0,
            tree_last: row.tree_last.as_ref().map(Into::into),
            refused: row.refused.map(|(group, by)| encode_group_at(group, by)),
            over: row.state == State::Ended,
            retention_ms: millis(row.retention.duration),
            silent: row.retention.is_silent,
            forfeitable: row.forfeitable.map(Into::into),
            forfeited: row.forfeitable.map(|_| row.forfeited.encode()),
        });
        let waiters = self
            .queue
            .iter()
            .map(|(position, waiter)| encode_waiter(position, waiter.session, &waiter.request));
        let claims = self.advisory.held().map(|(session, claim)| proto::ClaimRow {
            session: session.0,
            claim: Some(encode_lock_request(Ticket(0), &claim, WaitMode::Try)),
            waits: false,
        });
        let claim_waits = self.advisory.waits().map(|(number, wait)| proto::ClaimWait {
            number,
            session: wait.session.0,
            claim: Some(encode_lock_request(wait.ticket, &wait.claim, WaitMode::Wait)),
        });
        let rest = proto::Checkpoint {
            format: FORMAT,
            next_session: self.next_session,
            newest: self.newest.0,
            next_waiter: self.queue.next(),
            sessions: sessions.collect(),
            pieces: Vec::new(),
            waiters: waiters.collect(),
            tree: Some((&self.tree).into()),
            claims: claims.collect(),
            claim_waits: claim_waits.collect(),
            next_claim: self.advisory.next(),
            shard: self.shard().0,
            slots: self.slots.moved.iter().map(|(group, slot)| encode_slot(*group, slot)).collect(),
            directory: Some((&self.assignment()).into()),
        };
        TableImage { rest: rest.encode_to_vec(), pieces: self.pieces.freeze() }
    }

    /// Decodes the output of [`Table::save`].
    ///
    /// # Errors
    /// If the bytes are malformed or violate an invariant of the table.
    pub fn load(bytes: &[u8]) -> Result<Self, CorruptCheckpoint> {
        let saved =
            proto::Checkpoint::decode(bytes).map_err(|e| CorruptCheckpoint(e.to_string()))?;
        if saved.format != FORMAT {
            return Err(CorruptCheckpoint(format!(
                "format {}, this program reads {FORMAT}",
                saved.format
            )));
        }
        if let Some(counter) = counters(&saved).find(|counter| *counter > MAX_COUNTER) {
            return Err(CorruptCheckpoint(format!("the counter {counter} is too large")));
        }
        let mut table = Self {
            next_session: saved.next_session,
            newest: Grant(saved.newest),
            tree: required(saved.tree)
                .and_then(decode_tree)
                .map_err(|e| CorruptCheckpoint(e.to_string()))?,
            ..Self::default()
        };
        table.queue.set_next(saved.next_waiter);
        let corrupt = |e: DecodeError| CorruptCheckpoint(e.to_string());
        for row in saved.sessions {
            let id = decode_session_id(row.session).map_err(corrupt)?;
            table.sessions.insert(id, decode_session(row).map_err(corrupt)?);
        }
        for piece in saved.pieces {
            let span = decode_span(piece.span).map_err(corrupt)?;
            let owners = piece
                .owners
                .into_iter()
                .map(decode_owner)
                .collect::<Result<Vec<_>, _>>()
                .map_err(corrupt)?;
            let hold = match owners.as_slice() {
                [one] => Hold::only(*one),
                many if many.iter().all(|owner| owner.mode == Mode::Shared) => {
                    Hold::shared(many.iter().map(|owner| (owner.session, owner.grant)))
                }
                _ => return Err(CorruptCheckpoint(format!("conflicting owners of {span:?}"))),
            };
            if !table.pieces.insert_raw(span, hold) {
                return Err(CorruptCheckpoint(format!("{span:?} overlaps another span")));
            }
        }
        for waiter in saved.waiters {
            let (position, session, request) = decode_waiter(waiter).map_err(corrupt)?;
            if position >= saved.next_waiter || table.queue.get(position).is_some() {
                return Err(CorruptCheckpoint(format!("invalid waiter position {position}")));
            }
            table.queue.insert(position, Waiter { session, request });
        }
        table.load_groups((saved.shard, saved.slots, saved.directory)).map_err(corrupt)?;
        table.load_claims((saved.claims, saved.claim_waits, saved.next_claim))?;
        table.check_saved().map_err(|broken| CorruptCheckpoint(broken.to_string()))?;
        Ok(table)
    }

    fn load_groups(
        &mut self,
        (shard, slots, directory): (u32, Vec<proto::Slot>, Option<proto::Assignment>),
    ) -> Result<(), DecodeError> {
        self.slots.shard = Shard(shard);
        for slot in slots {
            let (group, slot) = decode_slot(slot)?;
            self.slots.moved.insert(group, slot);
        }
        let assignment = decode_assignment(required(directory)?)?;
        self.directory.shards = assignment.shards;
        self.directory.newest = assignment.newest;
        for GroupRow { group, shard, by, moving } in assignment.groups {
            let placement = Placement { shard, by, moving };
            if placement != Placement::default() {
                self.directory.placements.insert(group, placement);
            }
        }
        Ok(())
    }

    fn load_claims(
        &mut self,
        (claims, waits, next): (Vec<proto::ClaimRow>, Vec<proto::ClaimWait>, u64),
    ) -> Result<(), CorruptCheckpoint> {
        let corrupt = |e: DecodeError| CorruptCheckpoint(e.to_string());
        for row in claims {
            let (_, claim, _) =
                decode_lock_request(required(row.claim).map_err(corrupt)?).map_err(corrupt)?;
            if !self.advisory.restore(decode_session_id(row.session).map_err(corrupt)?, claim) {
                return Err(CorruptCheckpoint(format!(
                    "{claim:?} conflicts with another advisory lock"
                )));
            }
        }
        for wait in waits {
            let (ticket, claim, _) =
                decode_lock_request(required(wait.claim).map_err(corrupt)?).map_err(corrupt)?;
            let session = decode_session_id(wait.session).map_err(corrupt)?;
            if wait.number >= next {
                return Err(CorruptCheckpoint(format!(
                    "invalid advisory waiter position {}",
                    wait.number
                )));
            }
            self.advisory.insert(wait.number, AdvisoryRequest { session, ticket, claim });
        }
        self.advisory.set_next(next);
        Ok(())
    }
}

/// The values that commands increment.
fn counters(saved: &proto::Checkpoint) -> impl Iterator<Item = u64> {
    let nodes = saved.tree.iter().flat_map(|tree| &tree.rows).flat_map(|row| {
        let stat = row.stat.unwrap_or_default();
        [row.next, stat.version, stat.children_version]
    });
    [saved.next_session, saved.newest, saved.next_waiter, saved.next_claim]
        .into_iter()
        .chain(saved.tree.as_ref().map(|tree| tree.revision))
        .chain(saved.directory.as_ref().map(|directory| directory.newest))
        .chain(nodes)
}

fn decode_session(row: proto::SessionState) -> Result<Session, DecodeError> {
    if row.refused.is_some() && row.seq == 0 {
        return Err(DecodeError("a rejected batch in a session that has sent none"));
    }
    let state = match (row.live, row.recoverer) {
        _ if row.over => State::Ended,
        (true, _) => State::Live,
        (false, 0) => State::Dead { recoverer: None },
        (false, by) => State::Dead { recoverer: Some(SessionId(by)) },
    };
    let client = decode_client(required(row.client)?)?;
    Ok(Session {
        profile: client.profile(),
        client,
        seq: Seq(row.seq),
        refused: row.refused.map(|at| decode_group_at(Some(at))).transpose()?,
        newest: Grant(row.newest),
        state,
        retention: super::Retention {
            duration: std::time::Duration::from_millis(row.retention_ms),
            is_silent: row.silent,
        },
        forfeitable: row.forfeitable.map(|span| decode_span(Some(span))).transpose()?,
        forfeited: super::Forfeited::decode(row.forfeited.unwrap_or_default())?,
        tree_seq: Seq(row.tree_seq),
        tree_last: row.tree_last.map(decode_op_results).transpose()?,
    })
}

fn encode_slot(group: LockGroup, slot: &Slot) -> proto::Slot {
    use proto::SlotStanding as P;
    let mut saved =
        proto::Slot { group: Some(encode_group_at(group, slot.by)), ..Default::default() };
    let standing = match &slot.state {
        GroupState::Away => P::Away,
        GroupState::Here => P::Here,
        GroupState::Frozen => P::Frozen,
        GroupState::Arriving { next, waiters } => {
            saved.next = next.0;
            let waiter = |(position, waiter): (&u64, &Waiter)| {
                encode_waiter(*position, waiter.session, &waiter.request)
            };
            saved.waiters = waiters.iter().map(waiter).collect();
            P::Arriving
        }
    };
    saved.set_standing(standing);
    saved
}

fn decode_slot(saved: proto::Slot) -> Result<(LockGroup, Slot), DecodeError> {
    use proto::SlotStanding as P;
    let standing = saved.standing();
    let (group, by) = decode_group_at(saved.group)?;
    let standing = match standing {
        P::Away => GroupState::Away,
        P::Here => GroupState::Here,
        P::Frozen => GroupState::Frozen,
        P::Arriving => {
            let waiter = |waiter| {
                let (position, session, request) = decode_waiter(waiter)?;
                Ok((position, Waiter { session, request }))
            };
            let waiters = saved.waiters.into_iter().map(waiter).collect::<Result<_, _>>()?;
            GroupState::Arriving { next: Name(saved.next), waiters }
        }
    };
    Ok((group, Slot { by, state: standing }))
}
