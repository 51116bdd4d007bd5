//! Runs the workloads on two clusters on loopback TCP, one plain and one with TLS, in turns.

use anyhow::{Context as _, Result};

use super::{
    Input, Options, Series, add, format_value, median,
    workloads::{Row, Run, WORKLOADS, Workload},
};
use crate::{
    cluster::{Cluster, Target, TestDir},
    measure::Scratch,
    tree,
};

/// The workloads that run unless `--only` names others.
const DEFAULT_WORKLOADS: [&str; 6] = ["create", "synced", "tree", "names", "append", "stream"];
/// The least speed with TLS, relative to plain TCP.
const METADATA_GOAL: f64 = 0.9;
const STREAMING_GOAL: f64 = 0.75;

pub(crate) fn run(options: &Options) -> Result<()> {
    let scratch = Scratch::new(&options.dir)?;
    let tar = scratch.0.join("tree.tar");
    tree::pack(&tar, 3_300)?;
    let input = Input { files: options.files, mib: options.mib, tar };
    let start = |name: &str, tls: bool| {
        let root = options.dir.join(format!("plumeria-bench-{}-{name}", std::process::id()));
        Cluster::start_tcp(root, tls)
    };
    let clusters = [start("plain", false)?, start("tls", true)?];
    if !options.json {
        println!("{:48} {:>10} {:>10} {:>10}  goal", "medians", "plain", "TLS", "speed");
    }
    let wanted = |workload: &&Workload| match &options.only[..] {
        [] => DEFAULT_WORKLOADS.contains(&workload.name),
        only => only.iter().any(|name| name == workload.name),
    };
    for workload in WORKLOADS.iter().filter(wanted) {
        measure(options, &input, &clusters, workload)
            .with_context(|| format!("the workload `{}`", workload.name))?;
    }
    Ok(())
}

fn measure(
    options: &Options,
    input: &Input,
    clusters: &[Cluster; 2],
    workload: &Workload,
) -> Result<()> {
    let mut series: [Series; 2] = Default::default();
    for round in 0..options.rounds {
        let name = format!("{}-{round}", workload.name);
        for index in [round % 2, (round + 1) % 2] {
            let cluster = &clusters[index];
            let results = match workload.run {
                Run::Everywhere(run) => {
                    run(input, &TestDir::new(cluster, Target::Plumeria, &name)?)?
                }
                Run::Mounts(run) => run(input, cluster, &name)?,
            };
            // Otherwise this cluster's write-back would slow the other one.
            cluster.sync()?;
            add(&mut series[index], workload, results)?;
        }
    }
    let goal = if workload.name == "stream" { STREAMING_GOAL } else { METADATA_GOAL };
    for (number, row) in workload.rows.iter().enumerate() {
        let [plain, tls] = series.each_ref().map(|results| median(results, number));
        let medians = plain.zip(tls).context("no runs: `--rounds` is zero")?;
        print_row(options, row, medians, goal);
    }
    Ok(())
}

fn print_row(options: &Options, row: &Row, (plain, tls): (f64, f64), goal: f64) {
    // Rows that count errors are zero on both clusters.
    let speed = if plain == tls { 1.0 } else { row.speed(tls, plain) };
    let reached = speed >= goal;
    if options.json {
        let line = serde_json::json!({
            "what": row.name, "plain": plain, "tls": tls,
            "speed": speed, "goal": goal, "reached": reached,
        });
        println!("{line}");
    } else {
        let verdict = if reached { "reached" } else { "missed" };
        let (plain, tls) = (format_value(plain), format_value(tls));
        println!("{:48} {plain:>10} {tls:>10} {speed:>10.2}  {goal}: {verdict}", row.name);
    }
}
