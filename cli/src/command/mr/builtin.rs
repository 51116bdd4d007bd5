//! `plumeria mr run`: runs a built-in job.

use std::time::Duration;

use client::failure::Outcome;
use job::run::{NativeJob, run_native};
use mapreduce::RecordFormat;
use world::World;

use crate::{args::Job, output::Output};

pub(super) async fn run(world: &World, job: &Job, timeout: Duration, output: Output) -> Outcome {
    let (native, name, arguments) = match job {
        Job::Wordcount(native) => (native, "wordcount", vec![]),
        Job::Grep { pattern, native } => (native, "grep", vec![pattern.clone()]),
        Job::Index(native) => (native, "index", vec![]),
        Job::Sort { record_bytes, key_bytes, native } => {
            let key = match (key_bytes, record_bytes) {
                (Some(key), _) => key.to_string(),
                (None, Some(record)) => record.to_string(),
                (None, None) => usize::MAX.to_string(),
            };
            let kind = if record_bytes.is_some() { "fixed" } else { "lines" };
            (native, "sort", vec![key, kind.to_owned()])
        }
        Job::Urls(native) => (native, "urls", vec![]),
        Job::Links(native) => (native, "links", vec![]),
        Job::Vectors { terms, native } => (native, "vectors", vec![terms.to_string()]),
    };
    let records = match job {
        Job::Sort { record_bytes: Some(bytes), .. } => RecordFormat::Fixed(*bytes),
        Job::Links(_) => RecordFormat::WholeText,
        _ => RecordFormat::Lines,
    };
    run_native(world, NativeJob::builtin(name, arguments), native, records, timeout, output).await
}
