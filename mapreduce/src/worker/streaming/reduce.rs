//! A reduce attempt of a streaming job: sorted lines go to the program, what it writes becomes the output. Where
//! the lines are from and where the output goes is not known here.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{
    aggregate, debug,
    environment::Task,
    pipe::{self, CHUNK, Heard},
    process,
    workdir::Workplace,
};
use crate::{
    data::{
        counters::{Counters, name},
        shuffle::{
            order::Order,
            sorted::{Sorted as _, Without},
        },
    },
    error::Error,
    protocol::streaming::{
        Streaming,
        lines::{Format, line},
    },
    worker::{
        monitor::{Gauge, cut, shown},
        task::{Bench, among_all, merge::Merge, sink::Sink},
    },
};

/// Bytes of keys that are remembered: a few times what lies between here and the program.
const LATEST: usize = 4 << 20;

/// Runs the attempt.
pub(crate) async fn run(
    bench: &Bench,
    program: &Streaming,
    (task, skip): (&Task, &[u64]),
    merge: Without<Merge>,
    sink: Sink,
) -> Result<Counters, Error> {
    let place = Workplace::prepare(bench, program, &task.label).await?;
    let (to_program, from_merge) = mpsc::channel(process::QUEUE);
    let (said, hear) = mpsc::channel(process::QUEUE);
    let (separator, order) = (program.reduce_input.clone(), bench.route().order);
    let gauge = bench.gauge.clone();
    let feeding =
        bench.world.blocking(move || feed(merge, &order, &separator, &gauge, &to_program));
    let running = async {
        match program.reducer.as_ref() {
            Some(words) if *words == [aggregate::NAME] => {
                aggregate::all(bench, program, skip, from_merge, said).await
            }
            words => pipe::through(bench, (program, words), (task, &place), from_merge, said).await,
        }
    };
    let format = program.reduce_output.clone();
    let separator = program.output.clone();
    let writing = bench.world.blocking(move || write(sink, hear, &format, &separator));
    let (fed, ran, written) = tokio::join!(feeding, running, writing);
    let ran = match ran {
        Err(error) => {
            let script = (program, program.reduce_debug.as_ref());
            let error = debug::ask(bench, script, (task, &place), error).await;
            Err(blame(&bench.gauge, skip, fed.as_ref().ok(), error))
        }
        done => done,
    };
    place.leave().await;
    ran?;
    let mut counters = Counters::default();
    counters.count(name::OUTPUT_RECORDS, written?);
    let fed = fed?;
    counters.count(name::REDUCE_RECORDS, fed.records);
    counters.count(name::REDUCE_GROUPS, fed.groups);
    counters.count(name::SKIPPED_GROUPS, fed.skipped.0);
    counters.count(name::SKIPPED_VALUES, fed.skipped.1);
    counters.merge(&bench.gauge.counters.lock());
    Ok(counters)
}

/// What there was for a program.
#[derive(Default)]
struct Fed {
    records: u64,
    groups: u64,
    /// Groups and records that were left out.
    skipped: (u64, u64),
    latest: Latest,
}

/// The keys of the groups that a program was given last: when it says how many it has done, it may have been given more.
#[derive(Default)]
struct Latest {
    /// Of groups whose keys are not known any more.
    before: u64,
    /// The begins of keys, one behind the other, and their lengths.
    keys: VecDeque<u8>,
    lengths: VecDeque<u8>,
}

impl Latest {
    fn add(&mut self, key: &[u8]) {
        let key = cut(key);
        self.keys.extend(key);
        self.lengths.push_back(u8::try_from(key.len()).unwrap_or(u8::MAX));
        while self.keys.len() + self.lengths.len() > LATEST {
            let length = self.lengths.pop_front().unwrap_or_default();
            self.keys.drain(..usize::from(length).min(self.keys.len()));
            self.before += 1;
        }
    }

    /// The key of a group, by its number among those that the program was given.
    fn key(&self, number: u64) -> Option<String> {
        let at = usize::try_from(number.checked_sub(self.before)?).ok()?;
        let length = usize::from(*self.lengths.get(at)?);
        let begin = self.lengths.iter().take(at).map(|length| usize::from(*length)).sum();
        let key: Vec<_> = self.keys.iter().skip(begin).take(length).copied().collect();
        Some(shown(&key))
    }
}

/// Names the key group if the program told how far it was.
fn blame(gauge: &Gauge, skip: &[u64], fed: Option<&Fed>, error: Error) -> Error {
    let done = gauge.counters.lock().processed("ReduceProcessedGroups");
    match (&error, done, fed) {
        // One that has done all groups fails on none of them.
        (Error::Program { .. }, Some(done), Some(fed)) if done < fed.groups => {
            let (key, number) = (fed.latest.key(done), among_all(done, skip));
            Error::Group { key, number, reason: error.to_string() }
        }
        _ => error,
    }
}

/// Gives the sorted records to the program as lines.
fn feed(
    mut merge: Without<Merge>,
    order: &Order,
    separator: &str,
    gauge: &Arc<Gauge>,
    to: &mpsc::Sender<Result<Bytes, Error>>,
) -> Result<Fed, Error> {
    let (mut fed, mut listens) = (Fed::default(), true);
    let mut key: Option<Vec<u8>> = None;
    let mut lines = Vec::with_capacity(CHUNK + 1024);
    loop {
        let more = match merge.advance() {
            Ok(more) => more,
            Err(error) => {
                let reason = error.to_string();
                let _ = to.blocking_send(Err(error));
                return Err(Error::Spec(reason));
            }
        };
        if !more || lines.len() >= CHUNK {
            gauge.check()?;
            // The program has stopped reading: the rest is counted all the same.
            listens &= to.blocking_send(Ok(std::mem::take(&mut lines).into())).is_ok();
        }
        if !more {
            fed.skipped = merge.skipped;
            return Ok(fed);
        }
        fed.records += 1;
        if key.as_deref().is_none_or(|key| order.compare(key, merge.key()).is_ne()) {
            fed.groups += 1;
            if listens {
                fed.latest.add(merge.key());
            }
            key.get_or_insert_default().clear();
            key.get_or_insert_default().extend_from_slice(merge.key());
        }
        for part in line(merge.key(), merge.value(), separator) {
            lines.extend_from_slice(part);
        }
    }
}

/// Takes what the program writes.
fn write(
    mut sink: Sink,
    hear: mpsc::Receiver<Bytes>,
    format: &Format,
    separator: &str,
) -> Result<u64, Error> {
    let mut take = |key: &[u8], value: &[u8]| sink.record(&line(key, value, separator));
    Heard::new(format).all(hear, &mut take)?;
    sink.finish()
}
