//! `plumeria top`: live rates and latencies of every mount and server.

use std::{io::IsTerminal as _, sync::Arc};

use client::{config::Client, failure::Outcome};
use monitor::{Load, Overview, Process, Sampler, format};
use runtime::signals;
use server::admin::observer::Observer;
use world::World;

use super::default_cluster;
use crate::{
    args::monitor::Top,
    output::{self, Output},
};

pub(crate) async fn run(world: &World, top: &Top, output: Output) -> Outcome {
    let name = default_cluster::locate(top.cluster.cluster.as_deref())?;
    let observer = Observer::new(world, &Client::find(&name)?)?.named(&name);
    let sampler = Sampler::new(world, Arc::new(observer));
    let redraws = std::io::stdout().is_terminal() && top.count.is_none();
    let show = async {
        // Rates need two samples.
        sampler.overview(false).await;
        for number in 0..top.count.unwrap_or(u64::MAX) {
            world.clock.sleep(top.interval).await;
            let overview = sampler.overview(false).await;
            if redraws {
                output.clear_screen();
            } else if number > 0 {
                output.line("");
            }
            print(&overview, output);
            output.json(&serde_json::json!(*overview));
            if output::is_closed() {
                break;
            }
        }
    };
    tokio::select! {
        biased;
        interrupted = signals::interrupted() => interrupted,
        () = show => Ok(()),
    }
}

fn print(overview: &Overview, output: Output) {
    let health = &overview.health;
    output.heading(&format!("{}: {}", health.state, health.summary));
    // The table shows only the waits of calls that have ended.
    let waits = health.problems.iter().filter(|problem| problem.code == "mount_waiting");
    waits.for_each(|wait| output.line(&output::printable(&wait.summary)));
    overview.repairs.iter().for_each(|repair| output.line(&format!("repair: {repair}")));
    let (mut mounts, servers): (Vec<&Process>, Vec<&Process>) =
        overview.processes.iter().partition(|process| process.server.is_none());
    let busyness = |mount: &Process| mount.load.as_ref().map_or(0.0, |it| it.operations_per_second);
    mounts.sort_by(|a, b| busyness(b).total_cmp(&busyness(a)));
    let common = ["state", "ops/s", "read", "write", "p50", "p99", "sync", "dirty"];
    output.table(
        &[&["mount"][..], &common, &["cached", "waits for"]].concat(),
        mounts.into_iter().map(mount_cells).collect(),
    );
    output.table(&[&["server"][..], &common].concat(), servers.into_iter().map(cells).collect());
    if let Some(file) = overview.contended_files.first() {
        let path = output::printable(&file.path);
        output.line(&format!(
            "most contended: {path}, {} lock moves (see `plumeria locks`)",
            file.moves
        ));
    }
}

fn of_load(process: &Process, cell: fn(&Load) -> String) -> String {
    process.load.as_ref().map_or_else(|| "-".to_owned(), cell)
}

fn cells(process: &Process) -> Vec<String> {
    vec![
        process.name.clone(),
        process.state.clone(),
        of_load(process, |load| format::rate(load.operations_per_second)),
        of_load(process, |load| format::throughput(load.read_bytes_per_second)),
        of_load(process, |load| format::throughput(load.write_bytes_per_second)),
        of_load(process, |load| format::latency(load.p50_seconds)),
        of_load(process, |load| format::latency(load.p99_seconds)),
        of_load(process, |load| format::latency(load.sync_seconds)),
        process.dirty_bytes.map_or_else(|| "-".to_owned(), format::bytes),
    ]
}

fn mount_cells(mount: &Process) -> Vec<String> {
    let cached = of_load(mount, |load| format::percent(load.cache_hit_ratio));
    [cells(mount), vec![cached, of_load(mount, Load::describe_wait)]].concat()
}
