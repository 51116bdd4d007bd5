//! A streaming map attempt. The split's records go to the program in its input encoding, and a
//! separate thread parses the program's output into keys and values.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{
    combine::ProcessCombiner,
    debug,
    environment::Task,
    pipe::{self, CHUNK_BYTES, Ending, LineWriter, OutputParser},
    process, side_files,
    workdir::WorkDir,
};
use crate::{
    api::OutputFormat,
    data::{
        counters::{Counters, name},
        input::{
            csv::{Line, Rows},
            read::ReadEvent,
            record::{ParsedRecord, RecordFormat},
        },
    },
    error::Error,
    protocol::streaming::{Streaming, encoding::Encoding},
    worker::{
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
    let limit =
        |role: &str| pipe::output_limit(ctx, format!("the {role} for {}", describe_input(work)));
    let combiner = match &program.combiner {
        None => Combiner::No,
        Some(words) => Combiner::Process(Box::new(ProcessCombiner {
            world: ctx.world.clone(),
            monitor: ctx.monitor.clone(),
            program: program.clone(),
            launch: task.launch(words, program)?,
            limit: limit("combiner"),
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
    let encoding = program.encodings.map_output;
    let output_limit = program.mapper.as_ref().map(|_| limit("mapper"));
    let kept_separator = match out {
        MapSink::Part(..) => program.kept_separator(encoding),
        MapSink::Collect(_) => program.kept_map_separator(),
    };
    let parser = OutputParser::new(encoding, (&program.map_output, kept_separator), output_limit);
    let writer = LineWriter::new(encoding, program);
    let collecting = ctx.world.blocking(move || collect(out, stdout_rx, parser, writer));
    let (input, ran, collected) = tokio::join!(feeding, running, collecting);
    // A collector error is the cause if the program only failed on a closed pipe.
    let out = match (ran, collected) {
        (Err(error), Ok(_)) => {
            let script = (program, program.map_debug.as_ref());
            let error = debug::annotate_failure(ctx, script, (task, &workdir), error).await;
            return Err(attribute_failure(ctx, work, &input, error));
        }
        (_, Err(error)) => return Err(error),
        (Ok(()), Ok((out, ending))) => ending.check().map(|()| out)?,
    };
    // The combiner may still need the working directory.
    let (output, mut counters) = ctx.world.blocking(move || out.finish()).await?;
    side_files::save(ctx, &task.label).await?;
    workdir.remove().await;
    counters.merge(&ctx.monitor.counters.lock());
    counters.count(name::MAP_INPUT_RECORDS, input.records - input.skipped);
    counters.count(name::SKIPPED, input.skipped);
    Ok((output, counters))
}

/// Names the files of a split.
fn describe_input(work: &MapWork) -> String {
    let paths: Vec<_> = work.pieces.iter().map(|piece| fs::path::display(&piece.path)).collect();
    match &paths[..] {
        [first, _, .., last] => format!("{} files from {first} to {last}", paths.len()),
        paths => paths.join(" and "),
    }
}

/// Attributes a program failure to the split, and to a record if the program reported progress.
fn attribute_failure(ctx: &TaskContext, work: &MapWork, input: &InputStats, error: Error) -> Error {
    if !matches!(error, Error::Program { .. }) {
        return error;
    }
    let done = ctx.monitor.counters.lock().processed(name::PROCESSED_RECORDS);
    // The program's count excludes skipped records.
    let number = done.map(|done| original_index(done, &work.skip));
    let mut reason = error.to_string();
    if number.is_none() && ctx.spec.skip > 0 {
        reason += "\nno record can be skipped, because the mapper does not report each finished one \
                   with reporter:counter:SkippingTaskCounters,MapProcessedRecords,1";
    }
    let index = match number {
        Some(number) => {
            input.starts.iter().rfind(|(_, first)| *first <= number).map_or(0, |it| it.0)
        }
        None if work.pieces.len() == 1 => 0,
        None => return Error::Job(format!("in one of {}: {reason}", describe_input(work))),
    };
    let Some(piece) = work.pieces.get(index) else { return error };
    let path = piece.path.clone();
    Error::Split { path, offset: piece.offset, length: piece.length, number, reason }
}

/// Statistics of the input sent to the program.
#[derive(Default)]
struct InputStats {
    /// The number of records, including the skipped ones.
    records: u64,
    skipped: u64,
    /// The index of each piece that was opened, with the number of its first record.
    starts: Vec<(usize, u64)>,
}

impl InputStats {
    /// Counts a record, and returns whether to skip it.
    fn count_record(&mut self, skip: &[u64]) -> bool {
        let is_skipped = skip.contains(&self.records);
        self.records += 1;
        self.skipped += u64::from(is_skipped);
        is_skipped
    }
}

/// Sends the split's records to the program.
async fn feed(
    ctx: &TaskContext,
    program: &Streaming,
    work: &MapWork,
    mut inbox: mpsc::Receiver<Result<ReadEvent, Error>>,
    to: mpsc::Sender<Result<Bytes, Error>>,
) -> InputStats {
    let source = match ctx.spec.records {
        RecordFormat::Fixed(_) | RecordFormat::Whole => Encoding::RawBytes,
        _ => Encoding::Text,
    };
    let mut lines = Vec::new();
    let mut input = InputStats::default();
    let mut csv = ctx.spec.is_csv().then(|| Rows::new(ctx.spec.header_records().unwrap_or(1)));
    let (mut parser, mut is_skipped) = (None, false);
    let mut is_at_repeated_header = false;
    while let Some(feed) = inbox.recv().await {
        if let Ok(ReadEvent::Open(piece, _)) = &feed {
            input.starts.push((*piece, input.records));
            is_at_repeated_header = work.pieces[*piece].skips_header;
        }
        let mut take = |parsed: ParsedRecord<'_>| {
            if std::mem::take(&mut is_at_repeated_header) {
                return Ok(());
            }
            let row = csv.as_mut().map(|rows| rows.next(parsed.bytes));
            is_skipped = match row {
                None | Some((Line::Row, _)) => input.count_record(&work.skip),
                Some((Line::Continuation, _)) => is_skipped,
                Some((Line::NoRow, _)) => false,
            };
            match row {
                _ if is_skipped => {}
                Some((_, parts)) => parts.iter().for_each(|part| lines.extend_from_slice(part)),
                None => put(program, source, &parsed, &mut lines),
            }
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
        ctx.monitor.records.store(input.records, Ordering::Relaxed);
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
    input
}

/// Appends a record of the form `source` to the program's input.
fn put(program: &Streaming, source: Encoding, parsed: &ParsedRecord<'_>, out: &mut Vec<u8>) {
    let encoding = program.encodings.map_input;
    let is_text = encoding == Encoding::Text;
    if is_text && program.with_offset {
        encoding.put_offset(parsed.offset, out);
        out.extend_from_slice(program.map_input.as_bytes());
    }
    match &program.key_value {
        Some(format) if program.omits_key => {
            out.extend_from_slice(format.split(parsed.bytes).1);
            out.push(b'\n');
        }
        Some(format) => {
            encoding.put_record(source, format.split(parsed.bytes), &program.map_input, out);
        }
        None if is_text => {
            out.extend_from_slice(parsed.bytes);
            out.push(b'\n');
        }
        // A binary record always has a key.
        None => {
            encoding.put_offset(parsed.offset, out);
            encoding.put_field(source, parsed.bytes, out);
        }
    }
}

/// Parses the program's output into `out`.
fn collect(
    mut out: MapSink,
    stdout_rx: mpsc::Receiver<Bytes>,
    parser: OutputParser,
    mut writer: LineWriter,
) -> Result<(MapSink, Ending), Error> {
    let ending = parser.drain(stdout_rx, &mut |key, value| match &mut out {
        MapSink::Collect(collector) => collector.put(key, value),
        MapSink::Part(sink, _) => writer.write(sink, key, value),
    })?;
    Ok((out, ending))
}
