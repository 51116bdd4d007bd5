//! Which role may change and read each part of the registry.

use bytes::Bytes;
use futures_util::StreamExt as _;
use lockservice::{
    Error,
    registry::{
        CreateOptions, NodePath, Op, Query, QueryKind, Revision, Scope, Store as _, WatchSpec,
    },
};

use super::{
    callers::{
        ANY_NODE, CALLING_WORKER, Caller, Callers, Mismatches, OPERATORS, Outcome, SESSION_HOLDERS,
    },
    cluster::WORKER,
};
use crate::timers::DEADLINE;

fn path(text: &str) -> NodePath {
    NodePath::new(text).unwrap()
}

fn create(text: &str, ephemeral: bool, sequential: bool) -> Op {
    let make = CreateOptions { ephemeral, sequential };
    Op::Create { path: path(text), data: Bytes::new(), make, version: None }
}

fn outcome<T>(result: Result<T, Error>) -> Outcome {
    match result {
        Ok(_) => Ok(()),
        Err(Error::Denied(reason)) => Err(reason),
        Err(error) => panic!("{error}"),
    }
}

async fn change(caller: &Caller, op: Op) -> Outcome {
    outcome(caller.locks.change(caller.session, caller.next_seq(), &[op], caller.deadline()).await)
}

pub(super) async fn check_paths(callers: &Callers) {
    // The version never matches, so an operation that is served changes nothing.
    let version = Some(u64::MAX);
    let set = |text: &str| Op::Set { path: path(text), data: Bytes::new(), version };
    let delete = |text: &str| Op::Delete { path: path(text), version };
    let mut mismatches = Mismatches::default();
    for caller in callers.with_valid_certificates() {
        let own_mount = format!("/mounts/{}", caller.session.0);
        let rows = [
            (create("/cluster", false, false), OPERATORS),
            (set("/cluster/nodes/1"), OPERATORS),
            (set("/backups/main/1"), OPERATORS),
            (delete("/cluster/revoked/1"), OPERATORS),
            (create("/mounts", false, false), SESSION_HOLDERS),
            (create("/mounts", true, false), OPERATORS),
            (create("/mounts", false, true), OPERATORS),
            (delete("/mounts"), OPERATORS),
            (create(&own_mount, true, false), SESSION_HOLDERS),
            (create(&own_mount, false, false), OPERATORS),
            (set(&format!("/mounts/{}", callers.foreign_session.0)), OPERATORS),
            (set(&format!("/workers/{CALLING_WORKER}")), "admin coordinator worker"),
            (set(&format!("/workers/0{CALLING_WORKER}")), OPERATORS),
            (delete(&format!("/workers/{WORKER}")), OPERATORS),
            (set("/mapreduce/1"), "admin coordinator worker jobs"),
            (set("/application"), "admin coordinator worker jobs mount"),
        ];
        for (op, allowed) in rows {
            mismatches.record(&format!("{op:?}"), allowed, caller.name, change(caller, op).await);
        }
    }
    mismatches.assert_none();
}

pub(super) async fn check_tokens_are_hidden(callers: &Callers) {
    let watch = |text| WatchSpec { path: path(text), scope: Scope::Below, since: None };
    let mut mismatches = Mismatches::default();
    for caller in callers.with_valid_certificates() {
        let (locks, seen, deadline) = (&caller.locks, Revision(0), caller.deadline());
        let rows = [
            ("/cluster", ANY_NODE),
            ("/cluster/tokens", OPERATORS),
            ("/cluster/tokens/a", OPERATORS),
            ("/cluster/s3-keys/main/a", OPERATORS),
            ("/cluster/usage/main", "admin coordinator monitor"),
        ];
        for (text, allowed) in rows {
            let query = Query { path: path(text), what: QueryKind::Data, version: None };
            let read = outcome(locks.read(&[query], seen, deadline).await);
            mismatches.record(&format!("read {text}"), allowed, caller.name, read);
            let watched = outcome(locks.watch(watch(text), seen, deadline).await);
            mismatches.record(&format!("watch {text}"), allowed, caller.name, watched);
        }
    }
    mismatches.assert_none();

    let (admin, mount) = (callers.get("admin"), callers.get("mount"));
    let mut batches = mount.locks.watch(watch("/"), Revision(0), mount.deadline()).await.unwrap();
    change(admin, create("/cluster/tokens", false, false)).await.unwrap();
    change(admin, create("/cluster/tokens/a", true, false)).await.unwrap();
    change(admin, create("/last", true, false)).await.unwrap();
    let mut reported = Vec::new();
    while !reported.contains(&path("/last")) {
        let batch = tokio::time::timeout(DEADLINE, batches.next()).await.unwrap().unwrap();
        reported.extend(batch.changes.into_iter().map(|change| change.path));
    }
    assert!(!reported.iter().any(|it| path("/cluster/tokens").contains(it)), "{reported:?}");
}
