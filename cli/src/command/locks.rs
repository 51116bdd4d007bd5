//! `plumeria locks`: shows the lock table.

mod names;

use std::{sync::Arc, time::Duration};

use client::{
    config::Client,
    failure::{Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::{
    Mode, SessionId, Span,
    advisory::{AdvisoryLockRow, ByteRange},
    message::{LockRow, LockRows, WaiterRow},
};
use monitor::ContendedFile;
use serde_json::{Value, json};
use world::{Time, World};

use crate::{
    args::Cluster,
    output::{self, Output},
};

pub(super) use self::names::Names;

pub(super) const UNREACHABLE: &str = "the lock service is unreachable";

/// The number of contended files in the table.
const MAX_CONTENDED_FILES: usize = 20;

/// Prints the contended files, the waiters, the holders and the advisory locks.
pub(crate) async fn locks(
    world: &World,
    cluster: &Cluster,
    by_number: bool,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (rows, names) = list(service(world, cluster)?, world.clock.now() + timeout).await?;
    output.json(&json!({
        "locks": rows.locks.iter().map(|row| lock_json(row, &names)).collect::<Value>(),
        "waiters": rows.waiters.iter().map(|row| waiter_json(row, &names)).collect::<Value>(),
        "advisory": rows.claims.iter().map(|row| advisory_json(row, &names)).collect::<Value>(),
        "contended": names.contended_files().iter().map(|file| contended_json(file, &names)).collect::<Value>(),
        "more": rows.cut,
    }));
    if by_number {
        print_ranges(&rows, output);
    } else {
        print_files(&rows, &names, output);
    }
    output.heading("advisory");
    output.table(
        &["path", "client", "process", "call", "from byte", "to byte", "mode", "state"],
        rows.claims.iter().map(|row| advisory_cells(row, &names)).collect(),
    );
    if rows.cut {
        output.line("  (list truncated)");
    }
    Ok(())
}

/// Lists the locks of all shards, and the names of their files and holders.
pub(super) async fn list(
    service: Arc<dyn lockservice::Service>,
    deadline: Time,
) -> Outcome<(LockRows, Names)> {
    let rows = lockservice::shards::locks(service.clone(), deadline).await;
    let rows = rows.or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    let sessions = service.list_sessions(lockservice::Reports::Fresh, deadline).await;
    Ok((rows, Names::new(sessions.or_fail(Kind::Unreachable, || UNREACHABLE.into())?)))
}

fn print_contended(names: &Names, output: Output) {
    let mut files = names.contended_files();
    files.truncate(MAX_CONTENDED_FILES);
    let cells = |file: &ContendedFile| {
        vec![file.path.clone(), file.moves.to_string(), file.clients.join(", ")]
    };
    output.heading("contended");
    output.table(&["path", "moves", "between"], files.iter().map(cells).collect());
    for file in &files {
        if let Some(remedy) = names.remedy(file) {
            output.line(&format!("  {}: {remedy}", output::printable(&file.path)));
        }
    }
}

fn contended_json(file: &ContendedFile, names: &Names) -> Value {
    let mut value = json!(file);
    value["remedy"] = json!(names.remedy(file));
    value
}

fn print_files(rows: &LockRows, names: &Names, output: Output) {
    let clients = |sessions: Vec<SessionId>| {
        let all: Vec<String> = sessions.into_iter().map(|session| names.client(session)).collect();
        if all.is_empty() { "-".to_owned() } else { all.join(", ") }
    };
    print_contended(names, output);
    let waiter = |row: &WaiterRow| {
        let (path, client) = (names.describe(row.need), names.client(row.session));
        vec![
            path,
            client,
            mode(row.mode).to_owned(),
            clients(row.on.clone()),
            output::seconds(row.waited),
        ]
    };
    output.heading("waiting");
    output.table(
        &["path", "client", "mode", "blocked by", "waited"],
        rows.waiters.iter().map(waiter).collect(),
    );
    let mut held = Vec::new();
    for row in &rows.locks {
        for path in names.held_paths(row) {
            let holders = clients(row.owners.iter().map(|owner| owner.session).collect());
            let mode = row.owners.first().map_or("-", |owner| mode(owner.mode));
            held.push(vec![path, mode.to_owned(), holders]);
        }
    }
    held.sort();
    output.heading("held, of the files that were used last (`plumeria info PATH` shows any other)");
    output.table(&["path", "mode", "held by"], held);
}

fn print_ranges(rows: &LockRows, output: Output) {
    output.heading("held");
    output.table(
        &["from", "to", "mode", "sessions", "grant", "held for"],
        rows.locks.iter().map(lock_cells).collect(),
    );
    output.heading("waiting");
    output.table(
        &["session", "from", "to", "mode", "blocked by", "waited"],
        rows.waiters.iter().map(waiter_cells).collect(),
    );
}

pub(super) fn service(world: &World, cluster: &Cluster) -> Outcome<Arc<dyn lockservice::Service>> {
    let client = Client::find(&cluster.cluster)?;
    Ok(Remote::new(world, &client, wire::Role::Tool, 0)?.access(world).services.locks)
}

pub(super) const fn mode(mode: Mode) -> &'static str {
    match mode {
        Mode::Shared => "shared",
        Mode::Exclusive => "exclusive",
    }
}

/// The last name in `span`, which is easier to read than its exclusive end.
fn last(span: Span) -> String {
    lockservice::Name(span.end().0 - 1).to_string()
}

fn join_sessions(sessions: impl Iterator<Item = u64>) -> String {
    let all: Vec<String> = sessions.map(|session| session.to_string()).collect();
    if all.is_empty() { "-".to_owned() } else { all.join(" ") }
}

fn lock_cells(row: &LockRow) -> Vec<String> {
    let first = row.owners.first();
    vec![
        row.span.start().to_string(),
        last(row.span),
        first.map_or("-", |owner| mode(owner.mode)).to_owned(),
        join_sessions(row.owners.iter().map(|owner| owner.session.0)),
        first.map_or_else(String::new, |owner| owner.grant.0.to_string()),
        row.held.map_or_else(|| "-".to_owned(), output::seconds),
    ]
}

fn waiter_cells(row: &WaiterRow) -> Vec<String> {
    vec![
        row.session.0.to_string(),
        row.need.start().to_string(),
        last(row.need),
        mode(row.mode).to_owned(),
        join_sessions(row.on.iter().map(|session| session.0)),
        output::seconds(row.waited),
    ]
}

/// The system call that took an advisory lock.
const fn call(range: ByteRange) -> &'static str {
    match range {
        ByteRange::FLOCK => "flock",
        _ => "fcntl",
    }
}

fn advisory_cells(row: &AdvisoryLockRow, names: &Names) -> Vec<String> {
    let claim = &row.claim;
    vec![
        names.path(claim.file),
        names.client(row.session),
        claim.process.to_string(),
        call(claim.stretch).to_owned(),
        claim.stretch.shown().first().to_string(),
        claim.stretch.shown().last().to_string(),
        claim.mode.map_or("-", mode).to_owned(),
        if row.waits { "waiting" } else { "held" }.to_owned(),
    ]
}

fn advisory_json(row: &AdvisoryLockRow, names: &Names) -> Value {
    let claim = &row.claim;
    json!({
        "session": row.session.0,
        "client": names.client(row.session),
        "file": claim.file,
        "path": names.path(claim.file),
        "process": claim.process,
        "call": call(claim.stretch),
        "first": claim.stretch.shown().first(),
        "last": claim.stretch.shown().last(),
        "mode": claim.mode.map(mode),
        "waits": row.waits,
    })
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn lock_json(row: &LockRow, names: &Names) -> Value {
    let owner = |owner: &lockservice::message::Owner| {
        json!({
            "session": owner.session.0,
            "client": names.client(owner.session),
            "mode": mode(owner.mode),
            "grant": owner.grant.0,
        })
    };
    json!({
        "start": row.span.start().0,
        "end": row.span.end().0,
        "owners": row.owners.iter().map(owner).collect::<Vec<_>>(),
        "paths": names.held_paths(row),
        "held_ms": row.held.map(millis),
    })
}

fn waiter_json(row: &WaiterRow, names: &Names) -> Value {
    json!({
        "session": row.session.0,
        "client": names.client(row.session),
        "path": names.describe(row.need),
        "start": row.need.start().0,
        "end": row.need.end().0,
        "mode": mode(row.mode),
        "for": row.on.iter().map(|session| session.0).collect::<Vec<_>>(),
        "waited_ms": millis(row.waited),
    })
}
