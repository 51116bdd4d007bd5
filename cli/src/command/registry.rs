//! `plumeria registry`: reads, changes and watches registry nodes.

pub(crate) mod guard;
mod lock;
mod process_tree;

use std::{sync::Arc, time::Duration};

use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use lockservice::{
    Error, Locks as _, Registry, clerk,
    registry::{ChangeKind, CreateOptions, Node, NodePath, Scope, Stat},
};
use runtime::session::ClientIdentity;
use serde_json::{Value, json};
use world::World;

use crate::{args, output::Output};

/// Runs a subcommand in a temporary session.
pub(crate) async fn run(
    world: &World,
    command: &args::Registry,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let client = Client::find(command.cluster())?;
    let access = Remote::new(world, &client, wire::Role::Tool, 0)?.access(world);
    let name =
        if matches!(command, args::Registry::Lock(_)) { "registry lock" } else { "registry" };
    let session = ClientIdentity::tool(name).session();
    let deadline = world.clock.now() + timeout;
    let clerk = access.services.open_session_until(world, session, deadline).await?;
    clerk.attach(Arc::new(clerk::NoopHolder), None);
    if let args::Registry::Lock(request) = command {
        return lock::run(world, &clerk, request, timeout).await;
    }
    let registry = clerk.registry();
    let request = execute(world, &registry, command, timeout, output);
    // A watch applies the timeout to each change.
    let result = match command {
        args::Registry::Watch { .. } => request.await,
        _ => (world.until(world.clock.now() + timeout, request).await)
            .unwrap_or_else(|_| Err(to_failure(Error::Unreachable))),
    };
    // If closing fails, the session expires with its lease.
    let _ = world.until(world.clock.now() + timeout, clerk.close()).await;
    result
}

fn to_failure(error: Error) -> Failure {
    let kind = match error {
        Error::Unreachable => Kind::Unreachable,
        _ => Kind::Failed,
    };
    Failure::from_error(kind, error)
}

fn path(text: &str) -> Outcome<NodePath> {
    NodePath::new(text).or_fail(Kind::Usage, || format!("{text:?}"))
}

fn missing(node: &str) -> Failure {
    Failure::new(Kind::Failed, format!("there is no registry node {node}"))
}

async fn execute(
    world: &World,
    registry: &Registry,
    command: &args::Registry,
    timeout: Duration,
    output: Output,
) -> Outcome {
    // Make all writes that completed before this command visible.
    registry.sync().await.map_err(to_failure)?;
    match command {
        args::Registry::Ls { at } => list(registry, &at.node, output).await,
        args::Registry::Get { at } => {
            let found = registry.get(&path(&at.node)?).await.map_err(to_failure)?;
            let node = found.ok_or_else(|| missing(&at.node))?;
            output.json(&node_json(&at.node, &node));
            output.data(&String::from_utf8_lossy(&node.data));
            Ok(())
        }
        args::Registry::Create { at, data, parents, sequential } => {
            let at = path(&at.node)?;
            if let Some(parent) = at.parent().filter(|_| *parents) {
                registry.ensure(&parent).await.map_err(to_failure)?;
            }
            let options = CreateOptions { ephemeral: false, sequential: *sequential };
            let created = registry.create(&at, data.clone(), options).await.map_err(to_failure)?;
            output.json(&json!({ "path": created.as_str() }));
            output.line(created.as_str());
            Ok(())
        }
        args::Registry::Set { at, data, revision } => {
            let stat = registry.set(&path(&at.node)?, data.clone(), *revision).await;
            let stat = stat.map_err(to_failure)?;
            output.json(&stat_json(&at.node, &stat));
            output.line(&format!("version {}", stat.version));
            Ok(())
        }
        args::Registry::Delete { at, revision } => {
            registry.delete(&path(&at.node)?, *revision).await.map_err(to_failure)?;
            output.json(&json!({ "path": at.node }));
            Ok(())
        }
        args::Registry::Lock(_) => Ok(()),
        args::Registry::Watch { at, count, below } => {
            let scope = if *below { Scope::Below } else { Scope::Node };
            watch(world, registry, &path(&at.node)?, scope, *count, timeout, output).await
        }
    }
}

async fn list(registry: &Registry, node: &str, output: Output) -> Outcome {
    let at = path(node)?;
    if registry.exists(&at).await.map_err(to_failure)?.is_none() {
        return Err(missing(node));
    }
    let mut found = Vec::new();
    for name in registry.children(&at).await.map_err(to_failure)? {
        let child = at.child(&name).or_fail(Kind::Failed, || name.clone())?;
        if let Some(stat) = registry.exists(&child).await.map_err(to_failure)? {
            found.push((child, stat));
        }
    }
    let rows = found.iter().map(|(path, stat)| stat_json(path.as_str(), stat)).collect::<Vec<_>>();
    output.json(&json!({ "nodes": rows }));
    let cells = |(path, stat): &(NodePath, Stat)| {
        vec![
            path.to_string(),
            stat.version.to_string(),
            stat.children.to_string(),
            stat.owner.map_or_else(|| "-".to_owned(), |owner| owner.0.to_string()),
        ]
    };
    output.table(&["node", "version", "children", "session"], found.iter().map(cells).collect());
    Ok(())
}

async fn watch(
    world: &World,
    registry: &Registry,
    at: &NodePath,
    scope: Scope,
    count: u64,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let watch = registry.watch(at, scope).await.map_err(to_failure)?;
    // Scripts may wait for this line: no later change is missed.
    output.json(&json!({ "path": at.as_str(), "happened": "watching" }));
    output.line(&format!("{at} watching"));
    for _ in 0..count {
        let change = match watch.next(world.clock.now() + timeout).await {
            Err(Error::Deadline) => {
                let message = format!("{at} did not change before the deadline set by --timeout");
                return Err(Failure::new(Kind::Failed, message));
            }
            change => change.map_err(to_failure)?,
        };
        let happened = match change.happened {
            ChangeKind::Created => "created",
            ChangeKind::Set => "set",
            ChangeKind::Deleted => "deleted",
            ChangeKind::Resumed => "changes may have been missed: look again",
        };
        output.json(&json!({
            "path": change.path.as_str(),
            "happened": happened,
            "revision": change.revision.0,
        }));
        output.line(&format!("{} {happened}", change.path));
    }
    Ok(())
}

fn stat_json(path: &str, stat: &Stat) -> Value {
    json!({
        "path": path,
        "version": stat.version,
        "created": stat.created.0,
        "changed": stat.changed.0,
        "children": stat.children,
        "session": stat.owner.map(|owner| owner.0),
    })
}

fn node_json(path: &str, node: &Node) -> Value {
    let mut value = stat_json(path, &node.stat);
    value["data"] = Value::from(String::from_utf8_lossy(&node.data).into_owned());
    value
}
