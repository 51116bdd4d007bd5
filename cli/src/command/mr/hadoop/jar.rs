//! `hadoop jar`: runs a streaming job, and reports in the log lines that Hadoop's clients parse.

use std::time::{Duration, SystemTime};

use client::failure::Outcome;
use job::{paths::escape, run::run_watched};
use mapreduce::{Progress, Summary, Watch};
use world::World;

use super::root::Root;
use crate::{
    command::mr::{hdfs::volume_path, streaming},
    exit, output,
};

/// The least time between two lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(
    world: &World,
    root: &Root,
    words: &[String],
    timeout: Duration,
) -> Outcome {
    let watch = Watch::default();
    let mut report = Report::default();
    let result = tokio::select! {
        biased;
        result = submit(world, root, words, timeout, &watch) => result,
        never = report.follow(world, &watch) => never,
    };
    report.update(&watch);
    let failure = match result {
        Ok(summary) => {
            log("INFO", &counters(&summary));
            return Ok(());
        }
        Err(failure) => failure,
    };
    match watch.page.borrow().failures.last().zip(report.id) {
        Some((failed, id)) => {
            let (kind, index) = failed.task.split_once(' ').unwrap_or_default();
            let kind = if kind == "reduce" { 'r' } else { 'm' };
            let attempt = format!("attempt_{id}_0001_{kind}_{index:0>6}_{}", failed.attempt);
            log("ERROR", &format!("Task Id : {attempt}, Status : FAILED\n{failure:#}"));
        }
        None => log("ERROR", &format!("{failure:#}")),
    }
    Err(exit::reported(failure.kind))
}

async fn submit(
    world: &World,
    root: &Root,
    words: &[String],
    timeout: Duration,
    watch: &Watch,
) -> Outcome<Summary> {
    let mut options = streaming::parse(words)?;
    // As in Hadoop, a shipped file is a local one unless a URI says otherwise.
    let files = options.give.iter_mut().map(|file| &mut file.path);
    let files = files.filter(|path| volume_path(path).is_some());
    for path in options.spec.inputs.iter_mut().chain([&mut options.spec.output]).chain(files) {
        *path = escape(&root.resolve(path)?);
    }
    let (target, submission, _) = streaming::prepare(world, options)?;
    run_watched(world, target, submission, timeout, watch).await
}

/// What has been printed about a job.
#[derive(Default)]
struct Report {
    /// Hadoop's IDs are decimal.
    id: Option<u128>,
    progress: String,
}

impl Report {
    async fn follow(&mut self, world: &World, watch: &Watch) -> ! {
        loop {
            self.update(watch);
            world.clock.sleep(PROGRESS_INTERVAL).await;
        }
    }

    fn update(&mut self, watch: &Watch) {
        let name = watch.page.borrow().id.clone();
        let Ok(id) = u128::from_str_radix(&name, 16) else { return };
        if self.id.replace(id).is_none() {
            log("INFO", &format!("Submitted application application_{id}_0001"));
            log("INFO", &format!("Running job: job_{id}_0001"));
            log("INFO", &format!("Its ID for `plumeria mr` is {name}"));
        }
        let Progress { maps, reduces, .. } = *watch.progress.borrow();
        let percent = |(done, all): (u32, u32)| u64::from(done) * 100 / u64::from(all.max(1));
        let progress = format!(" map {}% reduce {}%", percent(maps), percent(reduces));
        if progress != self.progress {
            log("INFO", &progress);
            self.progress = progress;
        }
    }
}

fn counters(summary: &Summary) -> String {
    let mut lines = vec![format!("Counters: {}", summary.counters.iter().count())];
    lines.extend(job::report::counter_lines(summary));
    lines.join("\n")
}

fn log(level: &str, message: &str) {
    let now = humantime::format_rfc3339_seconds(SystemTime::now());
    output::notice(&format!("{now} {level} mapreduce.Job: {message}"));
}
