//! A streaming map attempt. The split's records go to the program as lines, and a separate thread
//! parses the program's output into keys and values.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{
    combine::ProcessCombiner,
    debug,
    environment::Task,
    pipe::{self, CHUNK_BYTES, OutputParser},
    process,
    workdir::WorkDir,
};
use crate::{
    api::OutputFormat,
    data::{
        counters::{Counters, name},
        input::{read::ReadEvent, record::ParsedRecord},
    },
    error::Error,
    protocol::streaming::{
        Streaming,
        lines::{Format, line},
    },
    worker::{
        monitor::AttemptMonitor,
        store::Output,
        task::{
            MapWork, TaskContext,
            collect::{Collector, Combiner},
            map::{self, MapSink},
            original_index,
            sink::Sink,
        },
    },
};

/// Runs the attempt on the input that arrives through `inbox`.
pub(crate) async fn run(
    ctx: &TaskContext,
    program: &Streaming,
    task: &Task,
    work: &MapWork,
    inbox: mpsc::Receiver<Result<ReadEvent, Error>>,
    part: Option<Sink>,
) -> Result<(Option<Output>, Counters), Error> {
    let workdir = WorkDir::prepare(ctx, program, &task.label).await?;
    let combiner = match &program.combiner {
        None => Combiner::No,
        Some(words) => Combiner::Process(Box::new(ProcessCombiner {
            world: ctx.world.clone(),
            monitor: ctx.monitor.clone(),
            program: program.clone(),
            command: task.command(words, program, workdir.dir())?,
        })),
    };
    let out = match part {
        Some(sink) => MapSink::Part(Box::new(sink), OutputFormat::LINES),
        None => MapSink::Collect(Box::new(Collector::new(map::config(ctx), combiner))),
    };
    let (to_program, from_split) = mpsc::channel(process::QUEUE_CAPACITY);
    let (stdout_tx, stdout_rx) = mpsc::channel(process::QUEUE_CAPACITY);
    let feeding = feed(ctx, program, work, inbox, to_program);
    let mapper = (program, program.mapper.as_ref());
    let running = pipe::run_program(ctx, mapper, (task, &workdir), from_split, stdout_tx);
    let (format, separator) = (program.map_output.clone(), program.output.clone());
    let collecting = ctx.world.blocking(move || collect(out, stdout_rx, &format, &separator));
    let (records, ran, collected) = tokio::join!(feeding, running, collecting);
    // A collector error is the cause if the program only failed on a closed pipe.
    let out = match (ran, collected) {
        (Err(error), Ok(_)) => {
            let script = (program, program.map_debug.as_ref());
            let error = debug::annotate_failure(ctx, script, (task, &workdir), error).await;
            return Err(attribute_failure(&ctx.monitor, work, error));
        }
        (_, Err(error)) => return Err(error),
        (Ok(()), Ok(out)) => out,
    };
    // The combiner may still need the working directory.
    let finished = ctx.world.blocking(move || out.finish()).await;
    workdir.remove().await;
    let (output, mut counters) = finished?;
    counters.merge(&ctx.monitor.counters.lock());
    let (taken, skipped) = records;
    counters.count(name::MAP_INPUT_RECORDS, taken);
    counters.count(name::SKIPPED, skipped);
    Ok((output, counters))
}

/// Attributes a program failure to the split, and to a record if the program reported progress.
fn attribute_failure(monitor: &AttemptMonitor, work: &MapWork, error: Error) -> Error {
    let done = monitor.counters.lock().processed("MapProcessedRecords");
    match (&error, work.pieces.first()) {
        (Error::Program { .. }, Some(piece)) if done.is_some() || work.pieces.len() == 1 => {
            // The program's count excludes skipped records.
            let number = done.map(|done| original_index(done, &work.skip));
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

/// Sends the split's records to the program as lines. Returns the numbers sent and skipped.
async fn feed(
    ctx: &TaskContext,
    program: &Streaming,
    work: &MapWork,
    mut inbox: mpsc::Receiver<Result<ReadEvent, Error>>,
    to: mpsc::Sender<Result<Bytes, Error>>,
) -> (u64, u64) {
    let mut lines = Vec::new();
    let (mut number, mut skipped) = (0, 0);
    let mut parser = None;
    while let Some(feed) = inbox.recv().await {
        let mut take = |parsed: ParsedRecord<'_>| {
            let skip = work.skip.contains(&number);
            number += 1;
            if skip {
                skipped += 1;
                return Ok(());
            }
            put(program, &parsed, &mut lines);
            Ok(())
        };
        let parsed = match feed {
            Err(error) => Err(error),
            Ok(ReadEvent::Open(_, opened)) => {
                parser = Some(*opened);
                Ok(())
            }
            Ok(ReadEvent::Bytes(parts)) => match &mut parser {
                Some(parser) => {
                    parts.iter().try_for_each(|bytes| parser.feed(bytes, &mut take).map(|_| ()))
                }
                None => Ok(()),
            },
            Ok(ReadEvent::End) => {
                if let Some(parser) = &mut parser {
                    parser.end_here();
                }
                Ok(())
            }
            Ok(ReadEvent::Close) => match parser.take() {
                Some(parser) => parser.finish(&mut take),
                None => Ok(()),
            },
        };
        ctx.monitor.records.store(number, Ordering::Relaxed);
        if let Err(error) = parsed {
            let _ = to.send(Err(error)).await;
            break;
        }
        if lines.len() >= CHUNK_BYTES {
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

/// Appends a record in the program's input format.
fn put(program: &Streaming, parsed: &ParsedRecord<'_>, lines: &mut Vec<u8>) {
    if program.with_offset {
        lines.extend_from_slice(parsed.offset.to_string().as_bytes());
        lines.extend_from_slice(program.map_input.as_bytes());
    }
    match &program.key_value {
        Some(format) => {
            let (key, value) = format.split(parsed.bytes);
            for part in line(key, value, &program.map_input) {
                lines.extend_from_slice(part);
            }
        }
        None => {
            lines.extend_from_slice(parsed.bytes);
            lines.push(b'\n');
        }
    }
}

/// Parses the program's output into `out`.
fn collect(
    mut out: MapSink,
    stdout_rx: mpsc::Receiver<Bytes>,
    format: &Format,
    separator: &str,
) -> Result<MapSink, Error> {
    OutputParser::new(format).drain(stdout_rx, &mut |key, value| match &mut out {
        MapSink::Collect(collector) => collector.put(key, value),
        MapSink::Part(sink, _) => sink.record(&line(key, value, separator)),
    })?;
    Ok(out)
}
