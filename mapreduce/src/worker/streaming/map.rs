//! A map attempt of a streaming job: lines of the split go to the program, what it writes is cut into keys and
//! values on a thread of its own. Where the split is from and where the output goes is not known here.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{
    combine::ProcessCombiner,
    debug,
    environment::Task,
    pipe::{self, CHUNK, Heard},
    process,
    workdir::Workplace,
};
use crate::{
    api::OutputFormat,
    data::{
        counters::{Counters, name},
        input::{read::Feed, record::Cut},
    },
    error::Error,
    protocol::streaming::{
        Streaming,
        lines::{Format, line},
    },
    worker::{
        monitor::Gauge,
        store::Output,
        task::{
            Bench, MapWork, among_all,
            collect::{Collector, Combiner},
            map::{self, Out},
            sink::Sink,
        },
    },
};

/// Runs the attempt on what comes through `inbox`.
pub(crate) async fn run(
    bench: &Bench,
    program: &Streaming,
    task: &Task,
    work: &MapWork,
    inbox: mpsc::Receiver<Result<Feed, Error>>,
    part: Option<Sink>,
) -> Result<(Option<Output>, Counters), Error> {
    let place = Workplace::prepare(bench, program, &task.label).await?;
    let combiner = match &program.combiner {
        None => Combiner::No,
        Some(words) => Combiner::Process(Box::new(ProcessCombiner {
            world: bench.world.clone(),
            gauge: bench.gauge.clone(),
            program: program.clone(),
            command: task.command(words, program, place.dir())?,
        })),
    };
    let out = match part {
        Some(sink) => Out::Part(Box::new(sink), OutputFormat::LINES),
        None => Out::Collect(Box::new(Collector::new(map::setup(bench), combiner))),
    };
    let (to_program, from_split) = mpsc::channel(process::QUEUE);
    let (said, hear) = mpsc::channel(process::QUEUE);
    let feeding = feed(bench, program, work, inbox, to_program);
    let mapper = (program, program.mapper.as_ref());
    let running = pipe::through(bench, mapper, (task, &place), from_split, said);
    let (format, separator) = (program.map_output.clone(), program.output.clone());
    let collecting = bench.world.blocking(move || collect(out, hear, &format, &separator));
    let (records, ran, collected) = tokio::join!(feeding, running, collecting);
    // The thread's error is the cause when the program only found nobody listening.
    let out = match (ran, collected) {
        (Err(error), Ok(_)) => {
            let script = (program, program.map_debug.as_ref());
            let error = debug::ask(bench, script, (task, &place), error).await;
            return Err(blame(&bench.gauge, work, error));
        }
        (_, Err(error)) => return Err(error),
        (Ok(()), Ok(out)) => out,
    };
    // The combiner still runs in the directory.
    let finished = bench.world.blocking(move || out.finish()).await;
    place.leave().await;
    let (output, mut counters) = finished?;
    counters.merge(&bench.gauge.counters.lock());
    let (taken, skipped) = records;
    counters.count(name::MAP_INPUT_RECORDS, taken);
    counters.count(name::SKIPPED, skipped);
    Ok((output, counters))
}

/// Names the record if the program told how far it was.
fn blame(gauge: &Gauge, work: &MapWork, error: Error) -> Error {
    let done = gauge.counters.lock().processed("MapProcessedRecords");
    match (&error, work.pieces.first()) {
        (Error::Program { .. }, Some(piece)) if done.is_some() || work.pieces.len() == 1 => {
            // Skipped records are not among the processed ones.
            let number = done.map(|done| among_all(done, &work.skip));
            Error::Split {
                path: piece.path.clone(),
                offset: piece.offset,
                length: piece.length,
                number,
                reason: error.to_string(),
            }
        }
        _ => error,
    }
}

/// Makes lines of the split's records; tells how many were given and how many skipped.
async fn feed(
    bench: &Bench,
    program: &Streaming,
    work: &MapWork,
    mut inbox: mpsc::Receiver<Result<Feed, Error>>,
    to: mpsc::Sender<Result<Bytes, Error>>,
) -> (u64, u64) {
    let mut lines = Vec::new();
    let (mut number, mut skipped) = (0, 0);
    let mut cutter = None;
    while let Some(feed) = inbox.recv().await {
        let mut take = |cut: Cut<'_>| {
            let skip = work.skip.contains(&number);
            number += 1;
            if skip {
                skipped += 1;
                return Ok(());
            }
            put(program, &cut, &mut lines);
            Ok(())
        };
        let cut = match feed {
            Err(error) => Err(error),
            Ok(Feed::Open(piece)) => {
                cutter = Some(map::cutter(&bench.spec.records, &work.pieces[piece]));
                Ok(())
            }
            Ok(Feed::Bytes(parts)) => match &mut cutter {
                Some(cutter) => {
                    parts.iter().try_for_each(|bytes| cutter.feed(bytes, &mut take).map(|_| ()))
                }
                None => Ok(()),
            },
            Ok(Feed::End) => {
                if let Some(cutter) = &mut cutter {
                    cutter.end_here();
                }
                Ok(())
            }
            Ok(Feed::Close) => match cutter.take() {
                Some(cutter) => cutter.finish(&mut take),
                None => Ok(()),
            },
        };
        bench.gauge.records.store(number, Ordering::Relaxed);
        if let Err(error) = cut {
            let _ = to.send(Err(error)).await;
            break;
        }
        if lines.len() >= CHUNK {
            let bytes = Bytes::from(std::mem::take(&mut lines));
            // The program has stopped reading.
            if to.send(Ok(bytes)).await.is_err() {
                break;
            }
        }
    }
    if !lines.is_empty() {
        let _ = to.send(Ok(lines.into())).await;
    }
    (number - skipped, skipped)
}

/// Appends a record as the program reads it.
fn put(program: &Streaming, cut: &Cut<'_>, lines: &mut Vec<u8>) {
    if program.with_offset {
        lines.extend_from_slice(cut.offset.to_string().as_bytes());
        lines.extend_from_slice(program.map_input.as_bytes());
    }
    match &program.key_value {
        Some(format) => {
            let (key, value) = format.split(cut.bytes);
            for part in line(key, value, &program.map_input) {
                lines.extend_from_slice(part);
            }
        }
        None => {
            lines.extend_from_slice(cut.bytes);
            lines.push(b'\n');
        }
    }
}

/// Takes what the program writes.
fn collect(
    mut out: Out,
    hear: mpsc::Receiver<Bytes>,
    format: &Format,
    separator: &str,
) -> Result<Out, Error> {
    Heard::new(format).all(hear, &mut |key, value| match &mut out {
        Out::Collect(collector) => collector.put(key, value),
        Out::Part(sink, _) => sink.record(&line(key, value, separator)),
    })?;
    Ok(out)
}
