//! Renders the dashboard. `maud` escapes every value, so the text of users stays text.

use std::collections::BTreeMap;

use maud::{DOCTYPE, Markup, html};

use super::{
    chart::{Line, chart},
    usage,
    widgets::{table, usage_bar},
};
use crate::{
    cluster::{Job, Server},
    format,
    health::Health,
    load::Load,
    sampler::{Overview, Process},
};

const THROUGHPUT: [Line; 2] = [
    ("read", |load| Some(load.read_bytes_per_second)),
    ("write", |load| Some(load.write_bytes_per_second)),
];
const OPERATIONS: [Line; 1] = [("all mounts", |load| Some(load.operations_per_second))];
const LATENCY: [Line; 2] = [("median", |load| load.p50_seconds), ("p99", |load| load.p99_seconds)];

pub(super) fn document(overview: &Overview) -> Markup {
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
pub(super) fn content(overview: &Overview) -> Markup {
    let history = &overview.history;
    html! {
        .top { (health(&overview.health)) (capacity(overview)) }
        .charts {
            (chart("Throughput", history, &THROUGHPUT, format::throughput))
            (chart("Operations", history, &OPERATIONS, |rate| format::rate(rate) + "/s"))
            (chart("Latency", history, &LATENCY, |seconds| format::latency(Some(seconds))))
        }
        (servers(overview))
        (mounts(overview))
        .pair { (usage::tables(overview.usage.as_ref())) }
        (usage::trees(overview.usage.as_ref()))
        .pair { (contended_files(overview)) (jobs(&overview.jobs)) }
    }
}

/// Renders the commands that `text` has between backticks as code.
fn with_code(text: &str) -> Markup {
    html! {
        @for (number, part) in text.split('`').enumerate() {
            @if number % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

fn health(health: &Health) -> Markup {
    html! {
        section #health class={ "card " (health.state) } {
            p.verdict { (health.state) }
            @if health.problems.is_empty() { p.muted { (health.summary) } }
            ul {
                @for problem in &health.problems {
                    li { (problem.summary) br; span.muted { (with_code(&problem.remedy)) } }
                }
            }
        }
    }
}

fn capacity(overview: &Overview) -> Markup {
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

fn badge(state: &str) -> Markup {
    let class = match state {
        "up" | "leader" | "follower" | "live" | "done" => "healthy",
        "down" | "never seen" | "suspect" | "silent" | "expired" | "failed" => "unavailable",
        _ => "degraded",
    };
    html! { span class={ "badge " (class) } { (state) } }
}

fn servers(overview: &Overview) -> Markup {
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

fn server_item(server: &Server, process: &Process) -> Markup {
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

fn mounts(overview: &Overview) -> Markup {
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

fn contended_files(overview: &Overview) -> Markup {
    let rows = overview.contended_files.iter().map(|file| {
        let clients = html! { span title=(file.clients.join("\n")) { (file.clients.len()) } };
        vec![html! { (file.path) }, html! { (file.moves) }, clients]
    });
    let (columns, rows) = (["Path", "Lock moves", "Clients"], rows.collect::<Vec<_>>());
    table("contended", "Contended files", &columns, &rows, "No lock has moved twice lately.")
}

fn jobs(jobs: &[Job]) -> Markup {
    let row = |job: &Job| {
        vec![
            html! { a href={ "jobs/" (job.id) "/" } { (if job.name.is_empty() { &job.id } else { &job.name }) } },
            badge(&job.phase),
            html! { (job.tasks.0) " of " (job.tasks.1) },
            html! { (format::time_span(job.seconds)) },
        ]
    };
    let rows: Vec<_> = jobs.iter().map(row).collect();
    table("jobs", "Jobs", &["Job", "Phase", "Tasks", "Time"], &rows, "No job has run lately.")
}
