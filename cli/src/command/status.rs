//! `plumeria status`: shows the state of every coordinator, block server, mount and worker.

use std::time::Duration;

use blockstore::protocol::identity::{MapRefusal, MapStatus};
use serde_json::{Value, json};
use world::World;

use crate::{
    args::Status,
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    output::Output,
    role::{
        self, CoordinatorRow, KnownWorker, Registration, Remote, ServerRow, SessionRow, Survey,
    },
};

/// The part of the status that needs a majority of the coordinators.
struct Report {
    servers: Vec<ServerRow>,
    map: MapStatus,
    sessions: Vec<SessionRow>,
    registered: Vec<Registration>,
    workers: Vec<KnownWorker>,
    /// Why the cluster is degraded; empty if it is healthy.
    problems: Vec<String>,
}

pub(crate) async fn run(
    world: &World,
    status: &Status,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let client = Client::find(&status.cluster)?;
    let remote = Remote::new(world, &client, wire::Role::Tool, 0)?;
    let survey = remote.survey(world.clock.now() + timeout).await;
    let coordinators = role::coordinators(&client, &survey);
    output.heading("coordinators");
    output.table(
        &["node", "group", "state", "term", "applied", "address"],
        coordinators.iter().map(CoordinatorRow::cells).collect(),
    );
    let report = Report::fetch(world, &client, (&remote, &survey), timeout).await;
    let report = report.map_err(|failure| match role::down_coordinators(&survey) {
        Some(down) if failure.kind == Kind::Unreachable && survey.has_replies() => {
            Failure { error: failure.error.context(down), ..failure }
        }
        _ => failure,
    })?;
    let mut json = report.json(&client);
    json["coordinators"] = coordinators.iter().map(CoordinatorRow::json).collect();
    json["lease_ms"] = json!(survey.lease().map(|lease| lease.as_millis() as u64));
    json["lock_shards"] = json!(survey.lock_shards());
    output.json(&json);
    report.print(output);
    Ok(())
}

impl Report {
    async fn fetch(
        world: &World,
        client: &Client,
        (remote, survey): (&Remote, &Survey),
        timeout: Duration,
    ) -> Outcome<Self> {
        let servers = role::servers(world, client, timeout).await?;
        let map = remote.access(world).services.map.status(world.clock.now() + timeout).await;
        let map = map.or_fail(Kind::Unreachable, || "cannot read the volume map".into())?;
        let problems = match role::map_view(world, client, timeout).await {
            Ok(view) => role::problems(survey, &servers, &view),
            Err(failure) if failure.kind == Kind::Unreachable => return Err(failure),
            Err(_) => vec!["the volume map is suspended".to_owned()],
        };
        let sessions = role::sessions(world, client, timeout).await?;
        // The rest of the status is useful even without the registry.
        let registered = role::registered(world, client, timeout).await.unwrap_or_else(|failure| {
            tracing::warn!(error = %failure.error, "cannot read the registry; omitting the registered clients");
            Vec::new()
        });
        let workers = role::known_workers(client, &registered);
        Ok(Self { servers, map, sessions, registered, workers, problems })
    }

    fn sessions_of(&self, kind: &str) -> impl Iterator<Item = &SessionRow> {
        self.sessions.iter().filter(move |session| session.kind == kind)
    }

    fn health(&self) -> &'static str {
        if self.problems.is_empty() { "healthy" } else { "degraded" }
    }

    fn json(&self, client: &Client) -> Value {
        json!({
            "cluster": format!("{:032x}", client.cluster),
            "health": { "state": self.health(), "problems": self.problems },
            "block_servers": self.servers.iter().map(ServerRow::json).collect::<Vec<_>>(),
            "volume_map": map_json(&self.map),
            "mounts": self.sessions_of("mount").map(SessionRow::json).collect::<Vec<_>>(),
            "workers": self.sessions_of("worker").map(SessionRow::json).collect::<Vec<_>>(),
            "registered": self.registered.iter().map(Registration::json).collect::<Vec<_>>(),
            "configured_workers": client.workers.iter().map(|peer| peer.address.to_string()).collect::<Vec<_>>(),
        })
    }

    fn print(&self, output: Output) {
        output.heading("block servers");
        output.table(
            &["node", "state", "free", "total", "lease left", "incarnation", "address"],
            self.servers.iter().map(ServerRow::cells).collect(),
        );
        output.heading("mounts");
        output.table(
            &["session", "state", "lease left", "dirty", "locks", "location"],
            self.sessions_of("mount").map(SessionRow::cells).collect(),
        );
        output.heading("workers");
        let worker = |worker: &KnownWorker| {
            let state = if worker.is_registered { "up" } else { "down" };
            vec![worker.node.to_string(), state.to_owned(), worker.address.to_string()]
        };
        output.table(&["node", "state", "address"], self.workers.iter().map(worker).collect());
        output.heading("registered clients");
        output.table(
            &["node", "host", "process", "location"],
            self.registered.iter().map(Registration::cells).collect(),
        );
        if self.map.suspension().is_some() {
            output.heading("the volume map is suspended: all reads and writes are blocked");
        } else if !self.map.refusals.is_empty() {
            output.heading("refused block servers");
        }
        self.map.refusals.iter().for_each(|refusal| output.line(&format!("  {}", refusal.reason)));
        output.heading(&format!("the cluster is {}", self.health()));
        self.problems.iter().for_each(|problem| output.line(&format!("  {problem}")));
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
