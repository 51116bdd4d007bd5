//! `plumeria status` and `plumeria health`: the verdict on a cluster, and the state of every
//! coordinator, block server, mount and worker.

use std::{path::Path, time::Duration};

use blockstore::protocol::identity::{MapRefusal, MapStatus};
use client::{
    config::Client,
    diagnose,
    failure::{Failure, Kind, Outcome},
};
use lockservice::message::Kind as SessionKind;
use monitor::{Assessment, ClusterState, Incident, Problem, Role, Server, Verdict};
use runtime::membership::Registration;
use serde_json::{Value, json};
use server::admin::{
    observer::{Contents, LEADER_TIMEOUT, Observation, Observer},
    rows::{CoordinatorRow, ServerRow, SessionRow},
};
use world::World;

use super::default_cluster;
use crate::{
    args,
    cells::Cells as _,
    exit,
    output::{self, Output},
    unreachable,
};

/// How often `health --wait` checks the cluster, and how often it prints what it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The pause before `health` looks again at a problem. An election ends within it.
const SECOND_LOOK_DELAY: Duration = Duration::from_secs(1);

/// Without `--details`, how many mounts are listed, and how many servers of a role that are not up.
const MAX_LISTED: usize = 6;

/// Prints the state of the cluster. Fails only if the coordinators have no leader within `timeout`.
pub(crate) async fn status(
    world: &World,
    request: &args::monitor::Status,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let name = default_cluster::locate(request.cluster.cluster.as_deref())?;
    let client = Client::find(&name)?;
    let observer = Observer::new(world, &client)?;
    let hint = async {
        world.clock.sleep(2 * LEADER_TIMEOUT).await;
        tracing::warn!("no leader yet; waiting until --timeout (`plumeria health` does not wait)");
        std::future::pending().await
    };
    let (observation, result) = tokio::select! {
        biased;
        observed = observe(world, &observer, &name, timeout) => observed,
        never = hint => never,
    };
    print_status(&observation, request.details, output);
    let mut json = status_json(&client, &observation);
    match result {
        Err(failure) if output.json => {
            merge(&mut json, exit::json(&failure));
            output.json(&json);
            Err(exit::reported(failure.kind))
        }
        result => result.inspect(|()| output.json(&json)),
    }
}

/// Prints the verdict and the problems, and fails unless the cluster is healthy.
pub(crate) async fn health(
    world: &World,
    request: &args::monitor::Health,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let name = default_cluster::locate(request.cluster.cluster.as_deref())?;
    let observer = Observer::new(world, &Client::find(&name)?)?.named(&name);
    let (deadline, mut print_at) = (world.clock.now() + timeout, world.clock.now());
    let mut is_first_look = !request.wait;
    let assessment = loop {
        let began = world.clock.now();
        let observation = observer.observe(timeout.min(LEADER_TIMEOUT)).await;
        let (health, now) = (observation.health(), world.clock.now());
        let has_time = now + SECOND_LOOK_DELAY + now.since(began) < deadline;
        if std::mem::take(&mut is_first_look) && health.state != Verdict::Healthy && has_time {
            world.clock.sleep(SECOND_LOOK_DELAY).await;
            continue;
        }
        if !request.wait || health.state == Verdict::Healthy || now >= deadline {
            break observation.assessment();
        }
        if now >= print_at {
            output.line(&format!("waiting: {}", output::printable(&health.summary)));
            observation.state.repairs().iter().for_each(|it| output.line(&format!("repair: {it}")));
            print_at = now + PROGRESS_INTERVAL;
        }
        world.clock.sleep(POLL_INTERVAL).await;
    };
    print_health(&assessment, output);
    output.json(&json!(assessment));
    match assessment.health.state {
        Verdict::Healthy => Ok(()),
        Verdict::Degraded => Err(exit::reported(Kind::Failed)),
        Verdict::Unavailable => Err(exit::reported(Kind::Unreachable)),
    }
}

/// Observes the cluster that `name` refers to. The result says why it has no leader, if it has none.
pub(super) async fn observe(
    world: &World,
    observer: &Observer,
    name: &Path,
    timeout: Duration,
) -> (Observation, Outcome) {
    let observation =
        diagnose::warn_if_rejected(world, observer.client(), observer.observe(timeout)).await;
    let observation = observation.named(name);
    let Err(failure) = &observation.contents else { return (observation, Ok(())) };
    let failure = Failure::new(failure.kind, format!("{failure:#}"));
    (observation, unreachable::explain_failure_of(world, name, async { Err(failure) }).await)
}

/// Prints the verdict, and each problem with its own remedy.
fn print_health(assessment: &Assessment, output: Output) {
    let alone = |problem: &Problem| Incident {
        headline: problem.summary.clone(),
        remedy: problem.remedy.clone(),
        consequences: Vec::new(),
    };
    let incidents: Vec<_> = assessment.health.problems.iter().map(alone).collect();
    print_assessment(assessment, &assessment.health.summary, &incidents, output);
}

/// Prints the verdict, and each cause with its consequences and one remedy.
fn print_incidents(assessment: &Assessment, output: Output) {
    let summary = match &assessment.incidents[..] {
        [] => assessment.health.summary.clone(),
        [only] => only.headline.clone(),
        [first, rest @ ..] => {
            format!("{}, and {}", first.headline, output::count(rest.len() as u64, "more problem"))
        }
    };
    print_assessment(assessment, &summary, &assessment.incidents, output);
}

fn print_assessment(
    assessment: &Assessment,
    summary: &str,
    incidents: &[Incident],
    output: Output,
) {
    let line =
        |start: &str, text: &str| output.line(&format!("{start}{}", output::printable(text)));
    let summary = [&assessment.urgent[..], &[summary]].concat().join("; ");
    output.heading(&output::printable(&format!("{}: {summary}", assessment.health.state)));
    for Incident { headline, remedy, consequences } in incidents {
        line("  - ", headline);
        consequences.iter().for_each(|it| line("      ", it));
        line("    remedy: ", remedy);
    }
    for (label, all) in
        [("warning: ", &assessment.warnings), ("advice: ", &assessment.brief_advice())]
    {
        for warning in all {
            line(label, &warning.summary);
            line("    remedy: ", &warning.remedy);
        }
    }
    if let Some(margin) = assessment.margin {
        output.line(&format!("margin: {margin}"));
    }
}

fn print_status(observation: &Observation, with_details: bool, output: Output) {
    let state = &observation.state;
    print_incidents(&observation.assessment(), output);
    if let Some(volume) = state.volume {
        output.line(&format!("capacity: {volume}"));
    }
    state.repairs().iter().for_each(|repair| output.line(&format!("repair: {repair}")));
    output.line("");
    if with_details {
        print_details(observation, output);
    } else {
        print_overview(observation, output);
    }
}

/// Prints a line for each role, and the first mounts and gateways, with the unresponsive ones first.
fn print_overview(observation: &Observation, output: Output) {
    let roles = [
        (Role::Coordinator, "coordinators"),
        (Role::Block, "block servers"),
        (Role::Worker, "workers"),
    ];
    for (role, name) in roles {
        let servers: Vec<&Server> = observation.state.servers_of(role).collect();
        let up = servers.iter().filter(|server| server.up).count();
        let is_notable = |it: &&&Server| !it.up || role == Role::Block && it.state != "up";
        let notable = servers.iter().filter(is_notable).take(MAX_LISTED);
        let notes: Vec<String> = notable.map(|it| format!("; {} {}", it.node, it.state)).collect();
        let label = format!("{name}:");
        output.line(&format!("{label:15}{up} of {} up{}", servers.len(), notes.concat()));
    }
    let Ok(contents) = &observation.contents else { return };
    let mut clients: Vec<_> =
        sessions_of(contents, SessionKind::Mount).chain(gateways(contents)).collect();
    clients.sort_by_key(|client| client.state().name() == "live");
    for (index, client) in clients.iter().take(MAX_LISTED).enumerate() {
        let label = if index == 0 { "mounts:" } else { "" };
        let (location, state) = (output::printable(&client.location), client.state().name());
        output.line(&format!("{label:15}{location} ({state})"));
    }
    if let Some(more @ 1..) = clients.len().checked_sub(MAX_LISTED) {
        output.line(&format!("{:15}and {more} more; --details lists all", ""));
    }
}

fn print_details(observation: &Observation, output: Output) {
    let state = &observation.state;
    output.heading("coordinators");
    output.table(
        &["node", "group", "state", "term", "applied", "address"],
        observation.coordinators.iter().map(CoordinatorRow::cells).collect(),
    );
    output.heading("block servers");
    let Ok(contents) = &observation.contents else {
        print_servers(state, Role::Block, output);
        output.heading("workers");
        return print_servers(state, Role::Worker, output);
    };
    output.table(
        &["node", "state", "free", "total", "lease left", "incarnation", "address"],
        contents.servers.iter().map(ServerRow::cells).collect(),
    );
    let columns = ["session", "state", "lease left", "dirty", "locks", "location"];
    output.heading("mounts");
    output.table(
        &columns,
        sessions_of(contents, SessionKind::Mount).map(SessionRow::cells).collect(),
    );
    if gateways(contents).next().is_some() {
        output.heading("S3 gateways");
        output.table(&columns, gateways(contents).map(SessionRow::cells).collect());
    }
    output.heading("workers");
    print_servers(state, Role::Worker, output);
    output.heading("registered clients");
    output.table(
        &["node", "host", "process", "location"],
        contents.registered.iter().map(Registration::cells).collect(),
    );
}

fn print_servers(state: &ClusterState, role: Role, output: Output) {
    let cells = |server: &Server| {
        vec![server.node.to_string(), server.state.clone(), server.address.clone()]
    };
    output.table(&["node", "state", "address"], state.servers_of(role).map(cells).collect());
}

fn sessions_of(contents: &Contents, kind: SessionKind) -> impl Iterator<Item = &SessionRow> {
    contents.sessions.iter().filter(move |session| session.kind == kind && !session.is_s3_gateway())
}

fn gateways(contents: &Contents) -> impl Iterator<Item = &SessionRow> {
    contents.sessions.iter().filter(|session| session.is_s3_gateway())
}

pub(super) fn status_json(client: &Client, observation: &Observation) -> Value {
    let Observation { state, survey, coordinators, contents, .. } = observation;
    let mut json = json!({
        "cluster": state.id,
        "health": observation.assessment(),
        "volume": state.volume,
        "repairs": state.repairs(),
        "coordinators": coordinators.iter().map(CoordinatorRow::json).collect::<Value>(),
        "lease_ms": survey.lease().map(|lease| lease.as_millis() as u64),
        "lock_shards": survey.lock_shards(),
        "configured_workers": client.workers.iter().map(|peer| peer.address.to_string()).collect::<Value>(),
    });
    if let Ok(contents) = contents {
        let more = json!({
            "block_servers": contents.servers.iter().map(ServerRow::json).collect::<Value>(),
            "volume_map": map_json(&contents.map),
            "mounts": sessions_of(contents, SessionKind::Mount).map(SessionRow::json).collect::<Value>(),
            "s3_gateways": gateways(contents).map(SessionRow::json).collect::<Value>(),
            "workers": sessions_of(contents, SessionKind::Worker).map(SessionRow::json).collect::<Value>(),
            "registered": contents.registered.iter().map(Registration::json).collect::<Value>(),
        });
        merge(&mut json, more);
    }
    json
}

/// Adds the members of one JSON object to another.
fn merge(object: &mut Value, more: Value) {
    if let (Value::Object(object), Value::Object(more)) = (object, more) {
        object.extend(more);
    }
}

fn map_json(map: &MapStatus) -> Value {
    let refusal = |x: &MapRefusal| json!({ "node": x.server.0, "reason": x.reason });
    json!({
        "id": map.stamp.map(|stamp| format!("{:032x}", stamp.map)),
        "version": map.stamp.map(|stamp| stamp.version),
        "formatted": map.stamp.map(|_| map.formatted),
        "suspended": map.suspension().is_some(),
        "refusals": map.refusals.iter().map(refusal).collect::<Vec<_>>(),
    })
}
