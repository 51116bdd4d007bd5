//! Converts between protobuf messages and this crate's types.
//!
//! Decoding validates untrusted input: it rejects empty spans, unknown enum values and oversized
//! text.

mod advisory;
mod forfeiture;
pub(crate) mod groups;
pub(crate) mod registry;
pub(crate) mod relay;
pub(crate) mod transfer;

use std::time::Duration;

use prost::Message;
use wire::rights::SessionOwner;

use crate::protocol::{
    convert::registry::{decode_op_results, decode_ops},
    message::{
        Acquire, Client, Command, Event, Kind, LockOp, LockRow, LockRows, Owner, Reply, Seq,
        SessionRow, Ticket, WaiterRow,
    },
    name::{Grant, Held, Mode, Name, SessionId, Span},
    proto,
};

use crate::protocol::{
    forfeiture::{Forfeited, Resume},
    group::Shard,
};
use advisory::{decode_advisory_row, decode_outcome, encode_advisory_row, encode_outcome};
pub(crate) use advisory::{decode_lock_request, encode_lock_request};

/// A message is malformed or fails validation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid lock service message: {0}")]
pub(crate) struct DecodeError(pub(crate) &'static str);

pub(crate) type Decoded<T> = Result<T, DecodeError>;

pub(crate) fn required<T>(option: Option<T>) -> Decoded<T> {
    option.ok_or(DecodeError("a required field is missing"))
}

pub(crate) fn decode_session_id(id: u64) -> Decoded<SessionId> {
    if id == 0 { Err(DecodeError("session ID is 0")) } else { Ok(SessionId(id)) }
}

fn decode_mode(mode: i32) -> Decoded<Option<Mode>> {
    match proto::Mode::try_from(mode) {
        Ok(proto::Mode::None) => Ok(None),
        Ok(proto::Mode::Shared) => Ok(Some(Mode::Shared)),
        Ok(proto::Mode::Exclusive) => Ok(Some(Mode::Exclusive)),
        Err(_) => Err(DecodeError("unknown lock mode")),
    }
}

pub(crate) fn decode_required_mode(mode: i32) -> Decoded<Mode> {
    decode_mode(mode)?.ok_or(DecodeError("lock mode is missing"))
}

pub(crate) fn encode_mode(mode: Option<Mode>) -> i32 {
    match mode {
        None => proto::Mode::None as i32,
        Some(Mode::Shared) => proto::Mode::Shared as i32,
        Some(Mode::Exclusive) => proto::Mode::Exclusive as i32,
    }
}

impl From<Span> for proto::Span {
    fn from(span: Span) -> Self {
        Self { start: span.start().0, end: span.end().0 }
    }
}

pub(crate) fn decode_span(span: Option<proto::Span>) -> Decoded<Span> {
    let span = required(span)?;
    Span::new(Name(span.start), Name(span.end)).ok_or(DecodeError("empty span"))
}

pub(crate) fn encode_held(held: &Held) -> proto::Held {
    proto::Held {
        start: held.span.start().0,
        end: held.span.end().0,
        mode: encode_mode(Some(held.mode)),
        grant: held.grant.0,
    }
}

fn decode_held(held: &proto::Held) -> Decoded<Held> {
    Ok(Held {
        span: Span::new(Name(held.start), Name(held.end)).ok_or(DecodeError("empty span"))?,
        mode: decode_required_mode(held.mode)?,
        grant: Grant(held.grant),
    })
}

pub(crate) fn decode_held_list(held: &[proto::Held]) -> Decoded<Vec<Held>> {
    held.iter().map(decode_held).collect()
}

pub(crate) fn encode_owner(owner: Owner) -> proto::Owner {
    proto::Owner {
        session: owner.session.0,
        mode: encode_mode(Some(owner.mode)),
        grant: owner.grant.0,
    }
}

pub(crate) fn decode_owner(owner: proto::Owner) -> Decoded<Owner> {
    Ok(Owner {
        session: decode_session_id(owner.session)?,
        mode: decode_required_mode(owner.mode)?,
        grant: Grant(owner.grant),
    })
}

impl From<&Client> for proto::Client {
    fn from(client: &Client) -> Self {
        Self {
            owner: client.owner.clone(),
            host: client.host.clone(),
            kind: match client.kind {
                Kind::Mount => proto::Kind::Mount,
                Kind::Worker => proto::Kind::Worker,
                Kind::Tool => proto::Kind::Tool,
            } as i32,
            able: client.able,
            nonce: client.nonce,
        }
    }
}

pub(crate) fn decode_client(client: proto::Client) -> Decoded<Client> {
    if client.owner.len() > Client::MAX_TEXT || client.host.len() > Client::MAX_TEXT {
        return Err(DecodeError("client owner or host name is too long"));
    }
    let kind = match proto::Kind::try_from(client.kind) {
        Ok(proto::Kind::Mount) => Kind::Mount,
        Ok(proto::Kind::Worker) => Kind::Worker,
        Ok(proto::Kind::Tool) => Kind::Tool,
        Ok(proto::Kind::Unknown) | Err(_) => return Err(DecodeError("unknown client kind")),
    };
    Ok(Client {
        owner: client.owner,
        host: client.host,
        kind,
        able: client.able,
        nonce: client.nonce,
    })
}

pub(crate) fn decode_acquire(acquire: proto::Acquire) -> Decoded<Acquire> {
    let need = decode_span(acquire.need)?;
    let wish = decode_span(acquire.wish)?;
    if !wish.covers(need) {
        return Err(DecodeError("optional range does not cover the required range"));
    }
    Ok(Acquire {
        ticket: Ticket(acquire.ticket),
        need,
        wish,
        mode: decode_required_mode(acquire.mode)?,
        wait: acquire.wait,
    })
}

/// Delta-encodes names, modulo 2^64. Any sequence can be encoded; sorted, nearby names give small
/// varints.
fn encode_deltas(names: &[Name]) -> Vec<u64> {
    let before = std::iter::once(0).chain(names.iter().map(|name| name.0));
    names.iter().zip(before).map(|(name, before)| name.0.wrapping_sub(before)).collect()
}

fn decode_deltas(steps: &[u64]) -> Vec<Name> {
    let add = |name: &mut u64, step: &u64| {
        *name = name.wrapping_add(*step);
        Some(Name(*name))
    };
    steps.iter().scan(0, add).collect()
}

impl From<&LockOp> for proto::Ask {
    fn from(op: &LockOp) -> Self {
        use proto::ask::Ask as P;
        Self {
            ask: Some(match op {
                LockOp::Acquire(acquire) => P::Acquire(proto::Acquire {
                    ticket: acquire.ticket.0,
                    need: Some(acquire.need.into()),
                    wish: Some(acquire.wish.into()),
                    mode: encode_mode(Some(acquire.mode)),
                    wait: acquire.wait,
                }),
                LockOp::Hint { ticket, names, mode } => P::Hint(proto::Hint {
                    ticket: ticket.0,
                    steps: encode_deltas(names),
                    mode: encode_mode(Some(*mode)),
                }),
                LockOp::Cancel(ticket) => P::Cancel(ticket.0),
                LockOp::Release(held) => P::Release(encode_held(held)),
                LockOp::Downgrade(held) => P::Downgrade(encode_held(held)),
                LockOp::Able => P::Able(proto::Done {}),
                LockOp::Seen(grant) => P::Seen(grant.0),
                LockOp::At(group, by) => P::At(groups::encode_group_at(*group, *by)),
                LockOp::Claim { ticket, claim, patience: wait_mode } => {
                    P::Claim(encode_lock_request(*ticket, claim, *wait_mode))
                }
            }),
        }
    }
}

fn decode_lock_op(op: proto::Ask) -> Decoded<LockOp> {
    use proto::ask::Ask as P;
    Ok(match required(op.ask)? {
        P::Acquire(acquire) => LockOp::Acquire(decode_acquire(acquire)?),
        P::Hint(hint) => LockOp::Hint {
            ticket: Ticket(hint.ticket),
            names: decode_deltas(&hint.steps),
            mode: decode_required_mode(hint.mode)?,
        },
        P::Cancel(ticket) => LockOp::Cancel(Ticket(ticket)),
        P::Release(held) => LockOp::Release(decode_held(&held)?),
        P::Downgrade(held) => LockOp::Downgrade(decode_held(&held)?),
        P::Able(_) => LockOp::Able,
        P::Seen(grant) => LockOp::Seen(Grant(grant)),
        P::At(at) => {
            let (group, by) = groups::decode_group_at(Some(at))?;
            LockOp::At(group, by)
        }
        P::Claim(claim) => {
            let (ticket, claim, wait_mode) = decode_lock_request(claim)?;
            LockOp::Claim { ticket, claim, patience: wait_mode }
        }
    })
}

pub(crate) fn decode_lock_ops(asks: Vec<proto::Ask>) -> Decoded<Vec<LockOp>> {
    asks.into_iter().map(decode_lock_op).collect()
}

impl From<&Event> for proto::Event {
    fn from(event: &Event) -> Self {
        use proto::event::Event as P;
        let all = |held: &[Held]| held.iter().map(encode_held).collect();
        Self {
            event: Some(match event {
                Event::Snapshot { seq, newest, view, held, waiting } => {
                    P::Snapshot(proto::Snapshot {
                        seq: seq.0,
                        newest: newest.0,
                        view: view.as_ref().map(groups::encode_view),
                        held: all(held),
                        waiting: waiting.iter().map(|ticket| ticket.0).collect(),
                    })
                }
                Event::Adopted { group, by, held, waiting } => P::Adopted(proto::Adopted {
                    group: Some(groups::encode_group_at(*group, *by)),
                    held: all(held),
                    waiting: waiting.iter().map(|ticket| ticket.0).collect(),
                }),
                Event::Shards(shards) => P::Shards(*shards),
                Event::Granted { ticket, held } => {
                    P::Granted(proto::Granted { ticket: ticket.0, held: all(held) })
                }
                Event::Refused(ticket) => P::Refused(ticket.0),
                Event::Full(ticket) => P::Full(ticket.0),
                Event::Revoke { span, keep } => P::Revoke(proto::Revoke {
                    span: Some((*span).into()),
                    keep: encode_mode(*keep),
                }),
                Event::Recover { dead, held } => {
                    P::Recover(proto::Recover { dead: dead.0, held: all(held) })
                }
                Event::Claimed(ticket, claimed) => P::Claimed(encode_outcome(*ticket, claimed)),
                Event::Report => P::Report(proto::Done {}),
                Event::Ended => P::Ended(proto::Done {}),
            }),
        }
    }
}

pub(crate) fn decode_event(event: proto::Event) -> Decoded<Event> {
    use proto::event::Event as P;
    Ok(match required(event.event)? {
        P::Snapshot(snapshot) => Event::Snapshot {
            seq: Seq(snapshot.seq),
            newest: Grant(snapshot.newest),
            view: snapshot.view.map(groups::decode_view).transpose()?,
            held: decode_held_list(&snapshot.held)?,
            waiting: snapshot.waiting.into_iter().map(Ticket).collect(),
        },
        P::Adopted(adopted) => {
            let (group, by) = groups::decode_group_at(adopted.group)?;
            Event::Adopted {
                group,
                by,
                held: decode_held_list(&adopted.held)?,
                waiting: adopted.waiting.into_iter().map(Ticket).collect(),
            }
        }
        P::Shards(shards) => Event::Shards(shards),
        P::Granted(granted) => Event::Granted {
            ticket: Ticket(granted.ticket),
            held: decode_held_list(&granted.held)?,
        },
        P::Refused(ticket) => Event::Refused(Ticket(ticket)),
        P::Full(ticket) => Event::Full(Ticket(ticket)),
        P::Revoke(revoke) => {
            Event::Revoke { span: decode_span(revoke.span)?, keep: decode_mode(revoke.keep)? }
        }
        P::Recover(recover) => Event::Recover {
            dead: decode_session_id(recover.dead)?,
            held: decode_held_list(&recover.held)?,
        },
        P::Claimed(claimed) => {
            let (ticket, claimed) = decode_outcome(&claimed)?;
            Event::Claimed(ticket, claimed)
        }
        P::Report(_) => Event::Report,
        P::Ended(_) => Event::Ended,
    })
}

impl Command {
    /// Encodes the command as an entry of the replicated log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        use proto::command::Command as P;
        let numbers = |sessions: &[SessionId]| sessions.iter().map(|session| session.0).collect();
        let command = match self {
            Self::Retain { session, retention } => {
                P::Retain(proto::Retain { session: session.0, retention_ms: millis(*retention) })
            }
            Self::Silence { silent, resumed } => {
                P::Silence(proto::Silence { silent: numbers(silent), resumed: numbers(resumed) })
            }
            Self::Resume(resume) => P::Resume(resume.encode()),
            Self::Forfeit { session, locks } => {
                P::Forfeit(proto::Forfeit { session: session.0, locks: Some(locks.encode()) })
            }
            Self::Transfer(it) => P::Transfer(transfer::encode_transfer(it, Shard::HOME)),
            Self::Open { client, replace } => {
                P::Open(proto::Open { client: Some(client.into()), replace: *replace })
            }
            Self::OpenOwned { client, replace, owner } => P::OpenOwned(proto::OpenOwned {
                client: Some(client.into()),
                replace: *replace,
                owner: owner.number(),
            }),
            Self::Batch { session, seq, asks } => P::Batch(proto::Batch {
                session: session.0,
                seq: seq.0,
                asks: asks.iter().map(Into::into).collect(),
                shard: 0,
            }),
            Self::Expire(session) => P::Expire(session.0),
            Self::ExpireMany { sessions, overdue } => P::ExpireMany(proto::ExpireMany {
                sessions: numbers(sessions),
                overdue: numbers(overdue),
            }),
            Self::Recovered { dead, by, seen } => {
                P::Recovered(proto::Recovered { dead: dead.0, by: by.0, seen: seen.0 })
            }
            Self::Group(command) => P::Group(command.into()),
            Self::Close(session) => P::Close(session.0),
            Self::Tree { session, seq, ops } => P::Tree(proto::ChangeTree {
                session: session.0,
                seq: seq.0,
                ops: ops.iter().map(Into::into).collect(),
            }),
        };
        proto::Command { command: Some(command) }.encode_to_vec()
    }

    /// Decodes a log entry for an observer such as the simulator. Returns `None` if it is invalid.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Decoded<Self> {
        Self::decode_if_known(bytes)
            .unwrap_or(Err(DecodeError("the command is of an unknown kind")))
    }

    /// Returns `None` for an entry of an unknown kind, and an error for an invalid value.
    pub(crate) fn decode_if_known(bytes: &[u8]) -> Option<Decoded<Self>> {
        match proto::Command::decode(bytes).ok()?.command? {
            proto::command::Command::Group(proto::GroupCommand { command: None, .. }) => None,
            command => Some(Self::validate(command)),
        }
    }

    fn validate(command: proto::command::Command) -> Decoded<Self> {
        use proto::command::Command as P;
        let ids =
            |numbers: Vec<u64>| numbers.into_iter().map(decode_session_id).collect::<Decoded<_>>();
        Ok(match command {
            P::Retain(retain) => Self::Retain {
                session: decode_session_id(retain.session)?,
                retention: Duration::from_millis(retain.retention_ms),
            },
            P::Silence(it) => Self::Silence { silent: ids(it.silent)?, resumed: ids(it.resumed)? },
            P::Resume(resume) => Self::Resume(Resume::decode(resume)?),
            P::Forfeit(forfeit) => Self::Forfeit {
                session: decode_session_id(forfeit.session)?,
                locks: Forfeited::decode(required(forfeit.locks)?)?,
            },
            P::Open(open) => {
                Self::Open { client: decode_client(required(open.client)?)?, replace: open.replace }
            }
            P::OpenOwned(open) => Self::OpenOwned {
                client: decode_client(required(open.client)?)?,
                replace: open.replace,
                owner: required(SessionOwner::from_number(open.owner))?,
            },
            P::Batch(batch) => Self::Batch {
                session: decode_session_id(batch.session)?,
                seq: Seq(batch.seq),
                asks: decode_lock_ops(batch.asks)?,
            },
            P::Expire(session) => Self::Expire(decode_session_id(session)?),
            P::ExpireMany(many) => {
                Self::ExpireMany { sessions: ids(many.sessions)?, overdue: ids(many.overdue)? }
            }
            P::Recovered(recovered) => Self::Recovered {
                dead: decode_session_id(recovered.dead)?,
                by: decode_session_id(recovered.by)?,
                seen: Grant(recovered.seen),
            },
            P::Transfer(it) => Self::Transfer(transfer::decode_transfer(&it)?),
            P::Group(command) => Self::Group(groups::decode_group_command(command)?),
            P::Close(session) => Self::Close(decode_session_id(session)?),
            P::Tree(change) => Self::Tree {
                session: decode_session_id(change.session)?,
                seq: Seq(change.seq),
                ops: decode_ops(change.ops)?,
            },
        })
    }
}

impl Reply {
    pub(crate) fn encode(self) -> Vec<u8> {
        use proto::reply::Reply as P;
        let reply = match self {
            Self::Opened(session) => P::Opened(session.0),
            Self::Done => P::Done(proto::Done {}),
            Self::Expired => P::Expired(proto::Done {}),
            Self::Refused => P::Refused(proto::Done {}),
            Self::Malformed => P::Malformed(proto::Done {}),
            Self::Tree(changed) => P::Tree((&changed).into()),
            Self::Moved { group, by } => P::Moved(groups::encode_group_at(group, by)),
            Self::Unmet => P::Unmet(proto::Done {}),
            Self::Group(reply) => P::Group(reply.into()),
        };
        proto::Reply { reply: Some(reply) }.encode_to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Decoded<Self> {
        use proto::reply::Reply as P;
        let reply = proto::Reply::decode(bytes).map_err(|_| DecodeError("cannot decode reply"))?;
        Ok(match required(reply.reply)? {
            P::Opened(session) => Self::Opened(decode_session_id(session)?),
            P::Done(_) => Self::Done,
            P::Expired(_) => Self::Expired,
            P::Refused(_) => Self::Refused,
            P::Malformed(_) => Self::Malformed,
            P::Tree(changed) => Self::Tree(decode_op_results(changed)?),
            P::Moved(at) => {
                let (group, by) = groups::decode_group_at(Some(at))?;
                Self::Moved { group, by }
            }
            P::Unmet(_) => Self::Unmet,
            P::Group(reply) => Self::Group(groups::decode_group_reply(reply)?),
        })
    }
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl From<&SessionRow> for proto::SessionRow {
    fn from(row: &SessionRow) -> Self {
        Self {
            session: row.session.0,
            client: Some((&row.client).into()),
            live: row.live,
            recoverer: row.recoverer.map_or(0, |by| by.0),
            lease_left_ms: millis(row.lease_left),
            report: row.report.clone(),
            report_version: row.report_version,
            spans: row.spans,
            names: row.names,
            waiting: row.waiting,
            flushing: row.flushing,
        }
    }
}

pub(crate) fn decode_session_row(row: proto::SessionRow) -> Decoded<SessionRow> {
    Ok(SessionRow {
        session: decode_session_id(row.session)?,
        client: decode_client(required(row.client)?)?,
        live: row.live,
        recoverer: (row.recoverer != 0).then_some(SessionId(row.recoverer)),
        lease_left: Duration::from_millis(row.lease_left_ms),
        report: row.report,
        report_version: row.report_version,
        spans: row.spans,
        names: row.names,
        waiting: row.waiting,
        flushing: row.flushing,
    })
}

impl From<&LockRows> for proto::LockRows {
    fn from(rows: &LockRows) -> Self {
        let locks = rows.locks.iter().map(|row| proto::LockRow {
            span: Some(row.span.into()),
            owners: row.owners.iter().copied().map(encode_owner).collect(),
            held_ms: row.held.map(millis),
        });
        let waiters = rows.waiters.iter().map(|row| proto::WaiterRow {
            session: row.session.0,
            need: Some(row.need.into()),
            mode: encode_mode(Some(row.mode)),
            r#for: row.on.iter().map(|on| on.0).collect(),
            waited_ms: millis(row.waited),
        });
        let claims = rows.claims.iter().map(encode_advisory_row).collect();
        Self { locks: locks.collect(), waiters: waiters.collect(), cut: rows.cut, claims }
    }
}

pub(crate) fn decode_lock_rows(rows: proto::LockRows) -> Decoded<LockRows> {
    let lock = |row: proto::LockRow| {
        Ok(LockRow {
            span: decode_span(row.span)?,
            owners: row.owners.into_iter().map(decode_owner).collect::<Decoded<_>>()?,
            held: row.held_ms.map(Duration::from_millis),
        })
    };
    let waiter = |row: proto::WaiterRow| {
        Ok(WaiterRow {
            session: decode_session_id(row.session)?,
            need: decode_span(row.need)?,
            mode: decode_required_mode(row.mode)?,
            on: row.r#for.into_iter().map(SessionId).collect(),
            waited: Duration::from_millis(row.waited_ms),
        })
    };
    Ok(LockRows {
        locks: rows.locks.into_iter().map(lock).collect::<Decoded<_>>()?,
        waiters: rows.waiters.into_iter().map(waiter).collect::<Decoded<_>>()?,
        claims: rows.claims.into_iter().map(decode_advisory_row).collect::<Decoded<_>>()?,
        cut: rows.cut,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{decode_deltas, encode_deltas};
    use crate::protocol::name::Name;

    proptest! {
        #[test]
        fn delta_encoding_round_trips(names in prop::collection::vec(any::<u64>().prop_map(Name), 0..50)) {
            prop_assert_eq!(decode_deltas(&encode_deltas(&names)), names);
        }
    }

    #[test]
    fn adjacent_names_have_deltas_of_one() {
        let names: Vec<Name> = (0..1000).map(|index| Name::new(9, 4, index)).collect();
        assert!(encode_deltas(&names)[1..].iter().all(|step| *step == 1));
    }
}
