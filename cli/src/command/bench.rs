//! `plumeria bench`: a short report on the speed of a directory, in a mount or on any other file
//! system.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use indicatif::ProgressBar;
use monitor::format;
use runtime::signals;
use serde_json::{Value, json};
use workloads::{Bench, Measurement, Progress, WORKLOADS};
use world::World;

use crate::{
    args::monitor as args,
    output::{self, Output},
};

/// How long an interrupted run may take to delete its files.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn run(world: &World, args: &args::Bench, output: Output) -> Outcome {
    let (shown, parent) = (args.path.display(), args.path.clone());
    let dir = parent.join(format!("plumeria-bench-{:08x}", world.rng().next_u64() as u32));
    std::fs::create_dir(&dir)
        .or_fail(Kind::Usage, || format!("cannot create a directory in {shown}"))?;
    let bar = if output.json {
        ProgressBar::hidden()
    } else {
        output::progress_bar(args.duration.as_millis() as u64, "{prefix:28} {wide_bar} {msg}")
    };
    let progress = show_progress(bar.clone(), args.duration);
    let bench = Bench::new(dir.clone(), args.size, args.duration, progress);
    let stop = Arc::clone(&bench.stop);
    let mut work = std::pin::pin!(world.blocking(move || bench.run_and_clean_up()));
    let results = tokio::select! {
        biased;
        _ = signals::interrupted() => {
            stop.store(true, Ordering::Relaxed);
            let cleaned = world.until(world.clock.now() + CLEANUP_TIMEOUT, work).await.is_ok();
            bar.finish_and_clear();
            let left = if cleaned { String::new() } else { format!("; delete {}", dir.display()) };
            return Err(Failure::new(Kind::Interrupted, format!("interrupted{left}")));
        }
        results = &mut work => results,
    };
    bar.finish_and_clear();
    let results = results.or_fail(Kind::Failed, || format!("the benchmark in {shown} failed"))?;
    let rows = || WORKLOADS.iter().zip(&results);
    output.json(&json!({
        "path": args.path.to_string_lossy(),
        "results": rows().map(|(workload, result)| json_row(workload.key, result)).collect::<Value>(),
    }));
    output.table(
        &["workload", "speed", "median", "p99", "amount"],
        rows().map(|(workload, result)| cells(workload.title, result)).collect(),
    );
    output.line("Reads may come from this machine's cache, unless --size exceeds it. Latencies are per call.");
    Ok(())
}

fn show_progress(bar: ProgressBar, duration: Duration) -> Progress {
    Box::new(move |title, result, used| {
        let left = format::time_span(duration.saturating_sub(used).as_secs());
        bar.set_prefix(title);
        bar.set_position(used.as_millis() as u64);
        bar.set_message(format!("{}, at most {left} left", speed(result)));
    })
}

fn speed(result: &Measurement) -> String {
    let seconds = result.elapsed.as_secs_f64();
    match result.bytes {
        0 => format!("{}/s", format::rate(result.operations as f64 / seconds)),
        bytes => format::throughput(bytes as f64 / seconds),
    }
}

fn cells(title: &str, result: &Measurement) -> Vec<String> {
    let amount = match result.bytes {
        0 => output::count(result.operations, "operation"),
        bytes => output::bytes(bytes),
    };
    let [median, p99] = [0.5, 0.99].map(|quantile| format::latency(result.quantile(quantile)));
    vec![title.to_owned(), speed(result), median, p99, amount]
}

fn json_row(key: &str, result: &Measurement) -> Value {
    json!({
        "workload": key,
        "operations": result.operations,
        "bytes": result.bytes,
        "seconds": result.elapsed.as_secs_f64(),
        "p50_seconds": result.quantile(0.5),
        "p99_seconds": result.quantile(0.99),
    })
}
