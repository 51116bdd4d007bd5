//! Protobuf conversions for shards and lock groups.
//!
//! Decoding validates group numbers. The transport limits the message size.

use super::{
    DecodeError, Decoded, decode_acquire, decode_held_list, decode_owner, decode_session_id,
    decode_span, encode_held, encode_owner, required,
};
use crate::protocol::{
    group::{LockGroup, MoveId, Shard},
    message::{
        Acquire, Assignment, GroupCommand, GroupPart, GroupReply, GroupRow, LoadRow, LockOp,
        LocksToRecover, SessionUpdate, ShardView,
    },
    name::{Grant, Name, SessionId},
    proto,
};

pub(crate) fn decode_group(number: u32) -> Decoded<LockGroup> {
    u8::try_from(number).ok().and_then(LockGroup::new).ok_or(DecodeError("no such lock group"))
}

pub(crate) fn encode_group_at(group: LockGroup, by: MoveId) -> proto::GroupAt {
    proto::GroupAt { group: u32::from(group.number()), by: by.0 }
}

pub(crate) fn decode_group_at(at: Option<proto::GroupAt>) -> Decoded<(LockGroup, MoveId)> {
    let at = required(at)?;
    Ok((decode_group(at.group)?, MoveId(at.by)))
}

pub(crate) fn encode_view(view: &ShardView) -> proto::View {
    let here = view.here.iter().map(|(group, by)| encode_group_at(*group, *by)).collect();
    proto::View { shards: view.shards, here }
}

pub(crate) fn decode_view(view: proto::View) -> Decoded<ShardView> {
    let here = view.here.into_iter().map(|at| decode_group_at(Some(at))).collect::<Decoded<_>>()?;
    if view.shards > Shard::MAX_COUNT {
        return Err(DecodeError("too many shards"));
    }
    Ok(ShardView { shards: view.shards, here })
}

pub(crate) fn encode_waiter(number: u64, session: SessionId, ask: &Acquire) -> proto::Waiter {
    let acquire = match (&LockOp::Acquire(*ask)).into() {
        proto::Ask { ask: Some(proto::ask::Ask::Acquire(acquire)) } => Some(acquire),
        proto::Ask { .. } => None,
    };
    proto::Waiter { number, session: session.0, acquire }
}

pub(crate) fn decode_waiter(waiter: proto::Waiter) -> Decoded<(u64, SessionId, Acquire)> {
    let ask = decode_acquire(required(waiter.acquire)?)?;
    Ok((waiter.number, decode_session_id(waiter.session)?, ask))
}

impl From<&GroupPart> for proto::GroupPart {
    fn from(part: &GroupPart) -> Self {
        let piece = |(span, owners): &(
            crate::protocol::name::Span,
            Vec<crate::protocol::message::Owner>,
        )| {
            let owners = owners.iter().copied().map(encode_owner).collect();
            proto::GroupPiece { span: Some((*span).into()), owners }
        };
        let waiters =
            part.waiters.iter().map(|(place, session, ask)| encode_waiter(*place, *session, ask));
        Self {
            from: part.from.0,
            to: part.to.0,
            pieces: part.pieces.iter().map(piece).collect(),
            waiters: waiters.collect(),
            newest: part.newest.0,
        }
    }
}

pub(crate) fn decode_part(part: proto::GroupPart) -> Decoded<GroupPart> {
    let piece = |piece: proto::GroupPiece| {
        let owners = piece.owners.into_iter().map(decode_owner).collect::<Decoded<Vec<_>>>()?;
        let exclusive =
            owners.iter().any(|owner| owner.mode == crate::protocol::name::Mode::Exclusive);
        if owners.is_empty() || (exclusive && owners.len() > 1) {
            return Err(DecodeError("span has no owner or conflicting owners"));
        }
        Ok((decode_span(piece.span)?, owners))
    };
    Ok(GroupPart {
        from: Name(part.from),
        to: Name(part.to),
        pieces: part.pieces.into_iter().map(piece).collect::<Decoded<_>>()?,
        waiters: part.waiters.into_iter().map(decode_waiter).collect::<Decoded<_>>()?,
        newest: Grant(part.newest),
    })
}

fn encode_session_ids(sessions: &[SessionId]) -> Vec<u64> {
    sessions.iter().map(|session| session.0).collect()
}

fn decode_session_ids(sessions: Vec<u64>) -> Decoded<Vec<SessionId>> {
    sessions.into_iter().map(decode_session_id).collect()
}

fn encode_session_update(update: &SessionUpdate) -> proto::News {
    let fresh = update
        .fresh
        .iter()
        .map(|(session, live)| proto::FreshSession { session: session.0, live: *live });
    proto::News {
        after: update.after.0,
        until: update.until.0,
        fresh: fresh.collect(),
        died: encode_session_ids(&update.died),
        ended: encode_session_ids(&update.ended),
        newest: update.newest.0,
    }
}

fn decode_session_update(update: proto::News) -> Decoded<SessionUpdate> {
    let fresh =
        update.fresh.into_iter().map(|fresh| Ok((decode_session_id(fresh.session)?, fresh.live)));
    Ok(SessionUpdate {
        after: SessionId(update.after),
        until: SessionId(update.until),
        fresh: fresh.collect::<Decoded<_>>()?,
        died: decode_session_ids(update.died)?,
        ended: decode_session_ids(update.ended)?,
        newest: Grant(update.newest),
    })
}

impl From<&GroupCommand> for proto::GroupCommand {
    fn from(command: &GroupCommand) -> Self {
        use proto::group_command::Command as P;
        let command = match command {
            GroupCommand::Shards(shards) => P::Shards(*shards),
            GroupCommand::Move { group, to } => {
                P::Move(proto::MoveGroup { group: u32::from(group.number()), to: to.0 })
            }
            GroupCommand::Placed { group, by } => P::Placed(encode_group_at(*group, *by)),
            GroupCommand::Ended(sessions) => {
                P::Ended(proto::Sessions { sessions: encode_session_ids(sessions) })
            }
            GroupCommand::News(update) => P::News(encode_session_update(update)),
            GroupCommand::Freeze { group, by } => P::Freeze(encode_group_at(*group, *by)),
            GroupCommand::Adopt { group, by, part } => P::Adopt(proto::AdoptGroup {
                group: Some(encode_group_at(*group, *by)),
                part: Some(part.into()),
            }),
            GroupCommand::Forget { group, by } => P::Forget(encode_group_at(*group, *by)),
        };
        Self { command: Some(command) }
    }
}

pub(crate) fn decode_group_command(command: proto::GroupCommand) -> Decoded<GroupCommand> {
    use proto::group_command::Command as P;
    Ok(match required(command.command)? {
        P::Shards(shards) => GroupCommand::Shards(shards),
        P::Move(moved) => {
            GroupCommand::Move { group: decode_group(moved.group)?, to: Shard(moved.to) }
        }
        P::Placed(at) => {
            let (group, by) = decode_group_at(Some(at))?;
            GroupCommand::Placed { group, by }
        }
        P::Ended(sessions) => GroupCommand::Ended(decode_session_ids(sessions.sessions)?),
        P::News(update) => GroupCommand::News(decode_session_update(update)?),
        P::Freeze(at) => {
            let (group, by) = decode_group_at(Some(at))?;
            GroupCommand::Freeze { group, by }
        }
        P::Adopt(adopt) => {
            let (group, by) = decode_group_at(adopt.group)?;
            GroupCommand::Adopt { group, by, part: decode_part(required(adopt.part)?)? }
        }
        P::Forget(at) => {
            let (group, by) = decode_group_at(Some(at))?;
            GroupCommand::Forget { group, by }
        }
    })
}

impl From<GroupReply> for proto::GroupReply {
    fn from(reply: GroupReply) -> Self {
        use proto::group_reply::Reply as P;
        let reply = match reply {
            GroupReply::Done => P::Done(proto::Done {}),
            GroupReply::Refused => P::Refused(proto::Done {}),
            GroupReply::Needs(name) => P::Needs(name.0),
            GroupReply::Met(session) => P::Met(session.0),
        };
        Self { reply: Some(reply) }
    }
}

pub(crate) fn decode_group_reply(reply: proto::GroupReply) -> Decoded<GroupReply> {
    use proto::group_reply::Reply as P;
    Ok(match required(reply.reply)? {
        P::Done(_) => GroupReply::Done,
        P::Refused(_) => GroupReply::Refused,
        P::Needs(name) => GroupReply::Needs(Name(name)),
        P::Met(session) => GroupReply::Met(SessionId(session)),
    })
}

impl From<&Assignment> for proto::Assignment {
    fn from(assignment: &Assignment) -> Self {
        let row = |row: &GroupRow| {
            let (to, number) = row.moving.unwrap_or_default();
            proto::GroupRow {
                group: u32::from(row.group.number()),
                shard: row.shard.0,
                by: row.by.0,
                moving: row.moving.is_some(),
                to: to.0,
                r#move: number.0,
            }
        };
        Self {
            shards: assignment.shards,
            newest: assignment.newest.0,
            groups: assignment.groups.iter().map(row).collect(),
        }
    }
}

pub(crate) fn decode_assignment(assignment: proto::Assignment) -> Decoded<Assignment> {
    let row = |row: proto::GroupRow| {
        Ok(GroupRow {
            group: decode_group(row.group)?,
            shard: Shard(row.shard),
            by: MoveId(row.by),
            moving: row.moving.then_some((Shard(row.to), MoveId(row.r#move))),
        })
    };
    if assignment.shards == 0 || assignment.shards > Shard::MAX_COUNT {
        return Err(DecodeError("shard count is out of range"));
    }
    Ok(Assignment {
        shards: assignment.shards,
        newest: MoveId(assignment.newest),
        groups: assignment.groups.into_iter().map(row).collect::<Decoded<_>>()?,
    })
}

impl From<&LoadRow> for proto::LoadRow {
    fn from(row: &LoadRow) -> Self {
        let LoadRow { group, spans, waiters, asked } = *row;
        Self { group: u32::from(group.number()), spans, waiters, asked }
    }
}

pub(crate) fn decode_loads(loads: proto::Loads) -> Decoded<Vec<LoadRow>> {
    let row = |row: proto::LoadRow| {
        let group = decode_group(row.group)?;
        Ok(LoadRow { group, spans: row.spans, waiters: row.waiters, asked: row.asked })
    };
    loads.rows.into_iter().map(row).collect()
}

pub(crate) fn encode_locks_to_recover(locks: &LocksToRecover) -> proto::Estate {
    let held = locks.held.iter().map(encode_held).collect();
    let here = locks.here.iter().map(|group| u32::from(group.number())).collect();
    proto::Estate { held, newest: locks.newest.0, here }
}

pub(crate) fn decode_locks_to_recover(locks: &proto::Estate) -> Decoded<LocksToRecover> {
    let here = locks.here.iter().map(|group| decode_group(*group)).collect::<Decoded<_>>()?;
    Ok(LocksToRecover { held: decode_held_list(&locks.held)?, here, newest: Grant(locks.newest) })
}
