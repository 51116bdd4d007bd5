//! Attempts to act under another node's session or identity, beyond the rows of the tables.

use blockstore::{
    Fence,
    map::{MapError, MapService as _, RemoteMap},
};
use bytes::Bytes;
use lockservice::{
    Error, Mode, Name, Remote, Service as _, SessionId, Span,
    message::{Acquire, LockOp, SessionRow, Ticket},
    registry::{CreateOptions, NodeError, NodePath, Op, Store as _},
};
use wire::Role;

use super::{
    callers::{Caller, Callers, identity},
    cluster::{BLOCK_SERVERS, WORKER},
};
use crate::timers::DEADLINE;

async fn session_row(caller: &Caller, session: SessionId) -> SessionRow {
    let rows =
        caller.locks.list_sessions(lockservice::Reports::Fresh, caller.deadline()).await.unwrap();
    rows.into_iter().find(|row| row.session == session).unwrap()
}

pub(super) async fn check_foreign_session(callers: &Callers) {
    let (mount, jobs, reader) =
        (callers.get("mount"), callers.get("jobs"), callers.get("mount-ro"));
    // Every caller has asked to replace the sessions of this owner name.
    assert!(session_row(mount, callers.foreign_session).await.live);

    let (path, deadline) = (NodePath::new("/leader").unwrap(), mount.deadline());
    let make = CreateOptions { ephemeral: true, sequential: false };
    let create = [Op::Create { path: path.clone(), data: Bytes::new(), make, version: None }];
    jobs.locks.change(jobs.session, jobs.next_seq(), &create, deadline).await.unwrap();
    let delete = [Op::Delete { path, version: None }];
    let deleted = mount.locks.change(mount.session, mount.next_seq(), &delete, deadline).await;
    assert_eq!(deleted.unwrap().results, [Err(NodeError::Forbidden)]);

    let journal = Span::one(Name::new(fs::layout::geometry::LOCK_JOURNALS, 0, 9));
    let root = Span::one(fs::layout::geometry::InodeNo::ROOT.lock());
    for (need, mode) in [(root, Mode::Exclusive), (journal, Mode::Shared)] {
        let ticket = Ticket(1);
        let ops = [LockOp::Acquire(Acquire { ticket, need, wish: need, mode, wait: true })];
        let sent = reader.locks.request(reader.session, reader.next_seq(), &ops, deadline).await;
        assert!(matches!(sent, Err(Error::Denied(_))), "{ops:?}: {sent:?}");
    }
}

/// The identity in a request must be one that the certificate grants.
pub(super) async fn check_claimed_identity(callers: &Callers) {
    let claims = [(Role::Coordinator, 1), (Role::Block, BLOCK_SERVERS[1]), (Role::Worker, WORKER)];
    for caller in callers.with_valid_certificates() {
        for (role, id) in claims {
            let locks = Remote::new(&caller.world, identity(role, id), &callers.coordinator);
            let reply = locks.sync(caller.deadline()).await;
            assert!(reply.is_err(), "{} was served as {role} {id}", caller.name);
        }
    }
}

/// Only the assigned recoverer may fence a session, and only once that session is dead.
pub(super) async fn check_fencing(callers: &Callers) {
    let (mount, jobs, reader) =
        (callers.get("mount"), callers.get("jobs"), callers.get("mount-ro"));
    let fence = async |caller: &Caller, session: SessionId| {
        let map = RemoteMap::new(&caller.world, caller.identities[0], &callers.coordinator);
        map.fence(Fence(session.0), caller.deadline()).await
    };
    let is_denied = |result| matches!(result, Err(MapError::Refused(_)));
    assert!(is_denied(fence(mount, callers.foreign_session).await));

    // The idle worker would recover the first dead session at once. Sessions with no recovery in
    // progress are preferred, so repeat until one is assigned to `mount`, which does nothing.
    let recoverer = mount.open("recoverer", true).await;
    let give_up = mount.world.clock.now() + DEADLINE;
    let dead = loop {
        let opens = (0..4).map(|_| jobs.open("restarting", false));
        futures_util::future::join_all(opens).await;
        let rows = mount.locks.list_sessions(lockservice::Reports::Fresh, give_up).await.unwrap();
        if let Some(row) = rows.iter().find(|row| row.recoverer == Some(recoverer)) {
            break row.session;
        }
    };
    assert!(is_denied(fence(reader, dead).await));
    assert!(is_denied(fence(callers.get("worker"), dead).await));
    assert_eq!(fence(mount, dead).await, Ok(()));
}
