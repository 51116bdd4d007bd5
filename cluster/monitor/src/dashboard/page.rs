//! Renders the dashboard. `maud` escapes every value, so the text of users stays text.

use std::collections::BTreeMap;

use maud::{DOCTYPE, Html, html};
use wire::pki::format_time;

use super::{
    chart::{Line, chart},
    usage,
    widgets::{table, usage_bar},
};
use crate::{
    cluster::{Job, Server},
    event::Event,
    format,
    load::Load,
    sampler::{Overview, Process},
    source::Submission,
};

const THROUGHPUT: [Line; 2] = [
    ("read", |load| Some(load.read_bytes_per_second)),
    ("write", |load| Some(load.write_bytes_per_second)),
];
const OPERATIONS: [Line; 1] = [("all mounts", |load| Some(load.operations_per_second))];
const LATENCY: [Line; 2] = [("median", |load| load.p50_seconds), ("p99", |load| load.p99_seconds)];

pub(super) fn document(overview: &Overview) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Plumeria" }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="style.css";
                script src="refresh.js" type="module" {}
            }
            body {
                header {
                    img src="icon.svg" alt="" width="28" height="28";
                    h1 { "Plumeria" }
                    span.muted title=(overview.cluster) {
                        "cluster " (overview.cluster.get(..8).unwrap_or_default())
                    }
                    nav { a href="targets" { "Prometheus targets" } a href="overview.json" { "JSON" } }
                }
                p #offline role="alert" hidden {
                    "The dashboard does not answer. This page shows its last state."
                }
                main { (content(overview)) }
            }
        }
    }
}

/// The part of the page that `refresh.js` replaces.
pub(super) fn content(overview: &Overview) -> Html {
    let history = &overview.history;
    html! {
        .top { (health(overview)) (capacity(overview)) }
        .charts {
            (chart("Throughput", history, &THROUGHPUT, format::throughput))
            (chart("Operations", history, &OPERATIONS, |rate| format::rate(rate) + "/s"))
            (chart("Latency", history, &LATENCY, |seconds| format::latency(Some(seconds))))
        }
        (servers(overview))
        (events(overview))
        (mounts(overview))
        .pair { (usage::tables(overview.usage.as_ref())) }
        (usage::trees(overview.usage.as_ref()))
        (contended_files(overview))
        (jobs(overview))
    }
}

/// Renders the commands that `text` has between backticks as code.
fn with_code(text: &str) -> Html {
    html! {
        @for (number, part) in text.split('`').enumerate() {
            @if number % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

fn health(overview: &Overview) -> Html {
    let health = &overview.health;
    html! {
        section #health class={ "card " (health.state) } {
            @for text in &overview.urgent { p.urgent role="alert" { (text) } }
            p.verdict { (health.state) }
            @if health.problems.is_empty() { p.muted { (health.summary) } }
            @if let Some(margin) = overview.margin { p #margin.muted { "Margin: " (margin) } }
            ul {
                @for incident in &overview.incidents {
                    li {
                        strong { (incident.headline) }
                        @for consequence in &incident.consequences { .consequence { (consequence) } }
                        .muted { (with_code(&incident.remedy)) }
                    }
                }
                @for (label, all) in [("Warning: ", &overview.warnings), ("Advice: ", &overview.advice)] {
                    @for warning in all {
                        li { (label) (warning.summary) .muted { (with_code(&warning.remedy)) } }
                    }
                }
            }
        }
    }
}

fn capacity(overview: &Overview) -> Html {
    html! {
        section #capacity.card {
            h2 { "Capacity" }
            @if let Some(volume) = overview.volume {
                (usage_bar(volume.total_bytes, volume.free_bytes))
                p { (volume) }
                @if overview.repairs.is_empty() { p.muted { "No repair is running." } }
            } @else {
                p.muted { "Unknown while the cluster is unavailable." }
            }
            @if !overview.repairs.is_empty() {
                h2 { "Repairs" }
                ul #repairs { @for repair in &overview.repairs { li { (repair) } } }
            }
        }
    }
}

fn badge(state: &str) -> Html {
    let class = match state {
        "up" | "leader" | "follower" | "live" | "done" | "ended" => "healthy",
        "down" | "never seen" | "suspect" | "silent" | "expired" | "failed" | "unavailable" => {
            "unavailable"
        }
        _ => "degraded",
    };
    html! { span class={ "badge " (class) } { (state) } }
}

fn servers(overview: &Overview) -> Html {
    let mut domains: BTreeMap<&str, Vec<(&Server, &Process)>> = BTreeMap::new();
    for process in &overview.processes {
        if let Some(server) = &process.server {
            domains.entry(&server.domain).or_default().push((server, process));
        }
    }
    html! {
        section #servers {
            h2 { "Servers by failure domain" }
            .domains {
                @for (domain, servers) in &domains {
                    .card {
                        h3 { @if domain.is_empty() { "No domain set" } @else { (domain) } }
                        ul { @for (server, process) in servers { (server_item(server, process)) } }
                    }
                }
            }
        }
    }
}

fn server_item(server: &Server, process: &Process) -> Html {
    html! {
        li title=(server.address) {
            .row { span { (server) } (badge(&server.state)) }
            @if let Some(storage) = server.storage { (usage_bar(storage.total_bytes, storage.free_bytes)) }
            .row.muted {
                @if let Some(load) = &process.load {
                    span {
                        (format::rate(load.operations_per_second)) "/s"
                        @if load.p99_seconds.is_some() { ", p99 " (format::latency(load.p99_seconds)) }
                    }
                }
                @if let Some(storage) = server.storage {
                    span { (format::bytes(storage.free_bytes)) " free" }
                }
            }
        }
    }
}

fn mounts(overview: &Overview) -> Html {
    let columns =
        ["Mount", "State", "Ops/s", "Read", "Write", "p99", "Cache hits", "Dirty", "Waits for"];
    let row = |mount: &Process| {
        let of_load = |cell: fn(&Load) -> String| mount.load.as_ref().map_or("-".to_owned(), cell);
        let numbers = [
            of_load(|load| format::rate(load.operations_per_second)),
            of_load(|load| format::throughput(load.read_bytes_per_second)),
            of_load(|load| format::throughput(load.write_bytes_per_second)),
            of_load(|load| format::latency(load.p99_seconds)),
            of_load(|load| format::percent(load.cache_hit_ratio)),
            mount.dirty_bytes.map_or("-".to_owned(), format::bytes),
            of_load(Load::describe_wait),
        ];
        let start = [html! { (mount.name) }, badge(&mount.state)];
        start.into_iter().chain(numbers.map(|text| html! { (text) })).collect()
    };
    let rows: Vec<_> =
        overview.processes.iter().filter(|it| it.server.is_none()).map(row).collect();
    table("mounts", "Mounts", &columns, &rows, "No mount is connected.")
}

fn contended_files(overview: &Overview) -> Html {
    let rows = overview.contended_files.iter().map(|file| {
        let clients = html! { span title=(file.clients.join("\n")) { (file.clients.len()) } };
        vec![html! { (file.path) }, html! { (file.moves) }, clients]
    });
    let (columns, rows) = (["Path", "Lock moves", "Clients"], rows.collect::<Vec<_>>());
    table("contended", "Contended files", &columns, &rows, "No lock has moved twice lately.")
}

fn events(overview: &Overview) -> Html {
    let row = |event: &Event| {
        let kind = if event.problem.is_some() {
            badge(event.label())
        } else {
            html! { (event.label().replace('_', " ")) }
        };
        vec![html! { (event.text()) }, kind, html! { (format_time(event.time)) }]
    };
    let rows: Vec<_> = overview.events.iter().flatten().rev().map(row).collect();
    let empty =
        if overview.events.is_some() { "Nothing is recorded." } else { "They cannot be read now." };
    table("events", "Recent events", &["Event", "Kind", "Time"], &rows, empty)
}

fn jobs(overview: &Overview) -> Html {
    let row = |(job, submission): (&Job, &Submission)| {
        vec![
            html! { a href={ "jobs/" (job.id) "/" } { (if job.name.is_empty() { &job.id } else { &job.name }) } },
            html! { (submission.user.as_deref().unwrap_or("-")) },
            badge(if submission.is_killed { "killed" } else { &job.phase }),
            html! { (job.tasks.0) " of " (job.tasks.1) },
            html! { (submission.started.map_or_else(|| "-".to_owned(), format_time)) },
            html! { (format::time_span(job.seconds)) },
        ]
    };
    let rows: Vec<_> = overview.jobs.iter().zip(&overview.submissions).map(row).collect();
    let columns = ["Job", "User", "Phase", "Tasks", "Started", "Time"];
    table("jobs", "Jobs", &columns, &rows, "No job has run lately.")
}
