//! The checks of a cluster, as this machine sees it.

use std::{path::Path, time::Duration};

use client::{config::Client, failure::Failure};
use futures_util::future::join_all;
use monitor::{Health, Process, Report, Server, Verdict, Warning, format};
use runtime::reporting::{self, VERSION};
use server::{
    admin::observer::{LEADER_TIMEOUT, Observer},
    doctor::check::Check,
    mean_sync_seconds, read_events,
};
use world::World;

use super::tasks;
use crate::command::{cert, status};

/// A larger difference between clocks confuses `make` and similar tools.
const MAX_CLOCK_SKEW_SECONDS: f64 = 2.0;

#[derive(Default)]
pub(super) struct Examination {
    pub(super) checks: Vec<Check>,
    pub(super) processes: Vec<tasks::Process>,
    /// Names and contents of files for the support bundle.
    pub(super) evidence: Vec<(String, String)>,
}

/// A server's answer, and this machine's wall time before and after the request.
struct Answer<'a> {
    server: &'a Server,
    report: Result<Report, String>,
    between: (f64, f64),
}

pub(super) async fn examine(world: &World, name: &Path, timeout: Duration) -> Examination {
    let unusable = |failure: Failure| {
        let check = Check::ok("configuration", format!("{failure:#}"));
        Examination { checks: vec![check.error("correct this first")], ..Examination::default() }
    };
    let observer = match Client::find(name).and_then(|client| Observer::new(world, &client)) {
        Ok(observer) => observer,
        Err(failure) => return unusable(failure),
    };
    let mut checks = vec![Check::ok("configuration", format!("{} is valid", name.display()))];
    checks.extend(certificate(world));
    let (observation, reached) =
        status::observe(world, &observer, name, timeout.min(LEADER_TIMEOUT)).await;
    if let Err(failure) = reached {
        let check = Check::ok("coordinators", format!("{failure:#}"));
        checks.push(check.error("see \"An unreachable cluster\" in the troubleshooting guide"));
    }
    let assessment = observation.assessment();
    let warnings = [assessment.warnings.clone(), assessment.brief_advice()].concat();
    let urgent = |text: &&str| Check::ok("health", *text).warning("see the next lines");
    checks.extend(assessment.urgent.iter().map(urgent));
    checks.extend(health(assessment.health));
    checks.extend(warnings.iter().filter_map(warning));
    let running = observation.state.servers.iter().filter(|server| server.up);
    let answers = join_all(running.map(async |server| {
        let before = reporting::wall_seconds(world);
        let report = observer.fetch_report(server.role, &server.address).await;
        Answer { server, report, between: (before, reporting::wall_seconds(world)) }
    }))
    .await;
    if !answers.is_empty() {
        checks.extend(connections(&answers));
        let lacks = |code| warnings.iter().all(|it| it.code != code);
        checks.extend(lacks("mixed_releases").then(|| Check::ok("releases", VERSION)));
        checks.push(clocks(&answers));
        checks.extend(slowest_disk(&answers).filter(|_| lacks("slow_disk")));
    }
    let processes = server::background_tasks(&observer, &observation).await;
    checks.extend(tasks::checks(&processes, &observation.state.servers));
    let status = status::status_json(observer.client(), &observation);
    let mut evidence = vec![("status.json".to_owned(), format!("{status:#}"))];
    let ring = observer.event_ring(LEADER_TIMEOUT);
    if observation.contents.is_ok() {
        let lines = match read_events(&ring, 0, usize::MAX).await {
            Ok((_, events)) => {
                events.iter().map(|(number, it)| it.to_json(Some(*number))).collect()
            }
            Err(error) => vec![serde_json::json!({ "error": error.to_string() })],
        };
        evidence.push((
            "events.jsonl".to_owned(),
            lines.iter().map(|it| it.to_string() + "\n").collect(),
        ));
    }
    let file = |id: &str, report: &Report| (format!("metrics/{id}.txt"), report.metrics.to_text());
    for (server, report, _) in reports(&answers) {
        evidence.push(file(&format!("{}-{}", server.role.key(), server.node), report));
    }
    let mounts = Process::all(&observation.state);
    evidence.extend(mounts.iter().filter_map(|mount| Some(file(&mount.id, mount.mount_report()?))));
    Examination { checks, processes, evidence }
}

fn reports<'a>(
    answers: &'a [Answer<'_>],
) -> impl Iterator<Item = (&'a Server, &'a Report, (f64, f64))> {
    answers.iter().filter_map(|it| Some((it.server, it.report.as_ref().ok()?, it.between)))
}

fn certificate(world: &World) -> Vec<Check> {
    let Some(credentials) = wire::tls::credentials(world) else { return Vec::new() };
    let (own, now) = (credentials.certificate(), world.clock.wall());
    let [start, end, ca_end] = [own.starts_at(), own.expires_at, credentials.ca_expires_at()];
    let check = if now < start {
        let start = cert::timestamp(start.seconds);
        Check::ok("certificate", format!("{}, not valid before {start}", own.principal))
            .error("correct the clock, then run `plumeria cert renew`")
    } else {
        let end = cert::timestamp(end.seconds);
        Check::ok("certificate", format!("{}, valid until {end}", own.principal)).warning_if(
            own.renew_at() <= now,
            "its renewal is overdue: `plumeria cert renew` says why",
        )
    };
    let ca = Check::ok("CA", format!("valid until {}", cert::timestamp(ca_end.seconds)));
    let remedy = "the cluster stops when the CA expires: run `plumeria cert replace-ca`";
    vec![check, ca.warning_if(cert::is_ca_expiring(world, ca_end.seconds), remedy)]
}

fn health(health: Health) -> Vec<Check> {
    if health.problems.is_empty() {
        return vec![Check::ok("health", health.summary)];
    }
    let check = |problem: monitor::Problem| {
        let is_error = problem.severity == Verdict::Unavailable || problem.code == "blocks_lost";
        let check = Check::ok("health", problem.summary);
        if is_error { check.error(problem.remedy) } else { check.warning(problem.remedy) }
    };
    health.problems.into_iter().map(check).collect()
}

fn warning(warning: &Warning) -> Option<Check> {
    let name = match warning.code {
        // The checks of the clocks and of the tasks are stricter.
        "wrong_clock" | "task_failing" => return None,
        "mixed_releases" => "releases",
        "damage_repaired" | "slow_disk" => "disks",
        _ => "health",
    };
    Some(Check::ok(name, &warning.summary).warning(&warning.remedy))
}

fn connections(answers: &[Answer<'_>]) -> Vec<Check> {
    let failed = answers.iter().filter_map(|answer| {
        let check =
            Check::ok("network", format!("{}: {}", answer.server, answer.report.as_ref().err()?));
        Some(
            check.error(
                "unless the server has just stopped, check its `advertise` and the firewall",
            ),
        )
    });
    let failed: Vec<Check> = failed.collect();
    if !failed.is_empty() {
        return failed;
    }
    vec![Check::ok("network", format!("all {} running servers answer this machine", answers.len()))]
}

fn clocks(answers: &[Answer<'_>]) -> Check {
    let skews = reports(answers).map(|(server, report, (before, after))| {
        (server, (before - report.time).max(report.time - after))
    });
    match skews.max_by(|a, b| a.1.total_cmp(&b.1)) {
        Some((server, skew)) if skew > MAX_CLOCK_SKEW_SECONDS => {
            Check::ok("clocks", format!("{server} differs from this machine by {skew:.0} s"))
                .warning("run NTP on all machines; file times and certificates depend on it")
        }
        _ => Check::ok(
            "clocks",
            format!(
                "those of the running servers are all within {MAX_CLOCK_SKEW_SECONDS} s of this machine"
            ),
        ),
    }
}

fn slowest_disk(answers: &[Answer<'_>]) -> Option<Check> {
    let syncs = reports(answers)
        .filter_map(|(server, report, _)| Some((server, mean_sync_seconds(report)?)));
    let (server, mean) = syncs.max_by(|a, b| a.1.total_cmp(&b.1))?;
    Some(Check::ok(
        "disks",
        format!("the slowest mean sync is {}, on {server}", format::latency(Some(mean))),
    ))
}
