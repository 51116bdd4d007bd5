//! A streaming reduce attempt. The sorted records go to the program, and the program's
//! output becomes the task's output.
//!
//! As in Hadoop, the program also runs for an empty partition, but its output and counters are then
//! discarded. The usual reducer prints its last key after its loop, even if it has read nothing. A job's
//! only reducer always counts, as in a pipe.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{
    aggregate, debug,
    environment::Task,
    pipe::{self, CHUNK_BYTES, Ending, LineWriter, OutputParser},
    process, side_files,
    workdir::WorkDir,
};
use crate::{
    data::{
        counters::{Counters, name},
        shuffle::{
            order::Order,
            sorted::{SkipGroups, Sorted as _},
        },
    },
    error::Error,
    protocol::streaming::{AGGREGATE, Streaming, encoding::Encodings},
    worker::{
        monitor::{AttemptMonitor, display_key, truncate_key},
        task::{TaskContext, merge::Merge, original_index, sink::Sink},
    },
};

/// Memory for recent keys: a few times the data that can be buffered on the way to the program.
const MAX_RECENT_KEY_BYTES: usize = 4 << 20;

/// Runs the attempt.
pub(crate) async fn run(
    ctx: &TaskContext,
    program: &Streaming,
    (task, skip): (&Task, &[u64]),
    mut merge: SkipGroups<Merge>,
    sink: Sink,
) -> Result<Counters, Error> {
    let workdir = WorkDir::prepare(ctx, program, &task.label).await?;
    let (has_input, merge) =
        ctx.world.blocking(move || merge.advance().map(|it| (it, merge))).await?;
    let (to_program, from_merge) = mpsc::channel(process::QUEUE_CAPACITY);
    let (stdout_tx, stdout_rx) = mpsc::channel(process::QUEUE_CAPACITY);
    let order = ctx.route().order;
    // Without a reducer, the records are the final lines already.
    let is_final = program.kept_map_separator().is_some();
    let separator = if is_final { String::new() } else { program.reduce_input.clone() };
    let (monitor, encodings) = (ctx.monitor.clone(), program.encodings);
    let feeding = ctx.world.blocking(move || match has_input {
        true => feed(merge, &order, (encodings, &separator), &monitor, &to_program),
        false => Ok(InputStats { skipped: merge.skipped, ..InputStats::default() }),
    });
    let running = async {
        match program.reducer.as_ref() {
            Some(words) if *words == [AGGREGATE] => {
                aggregate::run(ctx, program, skip, from_merge, stdout_tx).await
            }
            words => {
                pipe::run_program(ctx, (program, words), (task, &workdir), from_merge, stdout_tx)
                    .await
            }
        }
    };
    let is_program = program.reducer.as_ref().is_some_and(|words| *words != [AGGREGATE]);
    let limit = is_program.then(|| pipe::output_limit(ctx, "the reducer".to_owned()));
    let kept = program.kept_separator(encodings.reduce_output);
    let kept = kept.map(|it| if is_final { &*program.reduce_output.separator } else { it });
    let parser = OutputParser::new(encodings.reduce_output, (&program.reduce_output, kept), limit);
    let writer = LineWriter::new(encodings.reduce_output, program);
    let counts = has_input || ctx.spec.reduces == 1;
    let writing = ctx.world.blocking(move || match counts {
        true => write(sink, stdout_rx, parser, writer),
        false => discard(sink, stdout_rx),
    });
    let (input, ran, written) = tokio::join!(feeding, running, writing);
    // An output error is the cause if the program only failed on a closed pipe.
    let (written, ending) = written?;
    let ran = match ran {
        Err(error) => {
            let script = (program, program.reduce_debug.as_ref());
            let error = debug::annotate_failure(ctx, script, (task, &workdir), error).await;
            Err(attribute_failure(&ctx.monitor, skip, input.as_ref().ok(), error))
        }
        done => done,
    };
    ran.and(ending.check())?;
    side_files::save(ctx, &task.label).await?;
    workdir.remove().await;
    let mut counters = Counters::default();
    counters.count(name::OUTPUT_RECORDS, written);
    let input = input?;
    counters.count(name::REDUCE_RECORDS, input.records);
    counters.count(name::REDUCE_GROUPS, input.groups);
    counters.count(name::SKIPPED_GROUPS, input.skipped.0);
    counters.count(name::SKIPPED_VALUES, input.skipped.1);
    if counts {
        counters.merge(&ctx.monitor.counters.lock());
    }
    Ok(counters)
}

/// Statistics of the input sent to the program.
#[derive(Default)]
struct InputStats {
    records: u64,
    groups: u64,
    /// Number of skipped groups and of skipped records.
    skipped: (u64, u64),
    recent_keys: RecentKeys,
}

/// The keys of the most recently sent groups. The program's progress count can lag behind its
/// input, so the failing key may not be the last one sent.
#[derive(Default)]
struct RecentKeys {
    /// Number of groups whose keys have been evicted.
    evicted: u64,
    /// Concatenated key prefixes. `lengths` holds the length of each.
    keys: VecDeque<u8>,
    lengths: VecDeque<u8>,
}

impl RecentKeys {
    fn add(&mut self, key: &[u8]) {
        let key = truncate_key(key);
        self.keys.extend(key);
        self.lengths.push_back(u8::try_from(key.len()).unwrap_or(u8::MAX));
        while self.keys.len() + self.lengths.len() > MAX_RECENT_KEY_BYTES {
            let length = self.lengths.pop_front().unwrap_or_default();
            self.keys.drain(..usize::from(length).min(self.keys.len()));
            self.evicted += 1;
        }
    }

    /// The key of a group, by its index among the groups sent.
    fn key(&self, number: u64) -> Option<String> {
        let at = usize::try_from(number.checked_sub(self.evicted)?).ok()?;
        let length = usize::from(*self.lengths.get(at)?);
        let begin = self.lengths.iter().take(at).map(|length| usize::from(*length)).sum();
        let key: Vec<_> = self.keys.iter().skip(begin).take(length).copied().collect();
        Some(display_key(&key))
    }
}

/// Attributes a program failure to a key group if the program reported its progress.
fn attribute_failure(
    monitor: &AttemptMonitor,
    skip: &[u64],
    input: Option<&InputStats>,
    error: Error,
) -> Error {
    let done = monitor.counters.lock().processed(name::PROCESSED_GROUPS);
    match (&error, done, input) {
        // If all groups were processed, the failure belongs to none of them.
        (Error::Program { .. }, Some(done), Some(input)) if done < input.groups => {
            let (key, number) = (input.recent_keys.key(done), original_index(done, skip));
            Error::Group { key, number, reason: error.to_string() }
        }
        _ => error,
    }
}

/// Sends the sorted records to the program. `merge` is at its first record.
fn feed(
    mut merge: SkipGroups<Merge>,
    order: &Order,
    (encodings, separator): (Encodings, &str),
    monitor: &Arc<AttemptMonitor>,
    to: &mpsc::Sender<Result<Bytes, Error>>,
) -> Result<InputStats, Error> {
    let (mut input, mut is_reading) = (InputStats::default(), true);
    let mut key: Option<Vec<u8>> = None;
    let mut lines = Vec::with_capacity(CHUNK_BYTES + 1024);
    loop {
        input.records += 1;
        if key.as_deref().is_none_or(|key| order.compare(key, merge.key()).is_ne()) {
            input.groups += 1;
            if is_reading {
                input.recent_keys.add(merge.key());
            }
            key.get_or_insert_default().clear();
            key.get_or_insert_default().extend_from_slice(merge.key());
        }
        let record = (merge.key(), merge.value());
        encodings.reduce_input.put_record(encodings.map_output, record, separator, &mut lines);
        let more = match merge.advance() {
            Ok(more) => more,
            Err(error) => {
                let reason = error.to_string();
                let _ = to.blocking_send(Err(error));
                return Err(Error::Spec(reason));
            }
        };
        if !more || lines.len() >= CHUNK_BYTES {
            monitor.check()?;
            // If the program has stopped reading, still count the remaining records.
            is_reading &= to.blocking_send(Ok(std::mem::take(&mut lines).into())).is_ok();
        }
        if !more {
            input.skipped = merge.skipped;
            return Ok(input);
        }
    }
}

/// Parses the program's output and writes it to `sink`. Returns the number of records.
fn write(
    mut sink: Sink,
    stdout_rx: mpsc::Receiver<Bytes>,
    parser: OutputParser,
    mut writer: LineWriter,
) -> Result<(u64, Ending), Error> {
    let ending = parser.drain(stdout_rx, &mut |key, value| writer.write(&mut sink, key, value))?;
    Ok((sink.finish()?, ending))
}

/// Reads and drops the program's output, and leaves `sink` empty.
fn discard(sink: Sink, mut stdout_rx: mpsc::Receiver<Bytes>) -> Result<(u64, Ending), Error> {
    while stdout_rx.blocking_recv().is_some() {}
    Ok((sink.finish()?, Ending::default()))
}
