//! The map side of an attempt: the destination of map output, and the loop that feeds records to a
//! native mapper on its own thread.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering},
};

use tokio::sync::mpsc;

use super::{
    Aborted, MapWork, TaskContext,
    collect::{Collector, CollectorConfig, Combiner},
    sink::Sink,
};
use crate::{
    api::{
        OutputFormat,
        raw::{RawMapper, RawOutput, RawRecord},
    },
    data::{
        counters::{Counters, name},
        input::{read::ReadEvent, record::RecordParser, text::TextNeeds},
    },
    error::Error,
    proto::Piece,
    worker::{monitor::AttemptMonitor, store::Output},
};

/// The destination of a map's records.
pub(crate) enum MapSink {
    /// The shuffle.
    Collect(Box<Collector>),
    /// The job's output, in a job without reduces.
    Part(Box<Sink>, OutputFormat),
}

impl MapSink {
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        match self {
            Self::Collect(collector) => collector.put(key, value),
            Self::Part(sink, format) => sink.record(&format.record(key, value)),
        }
    }

    pub(crate) fn finish(self) -> Result<(Option<Output>, Counters), Error> {
        match self {
            Self::Collect(collector) => {
                let (output, counters) = collector.finish()?;
                Ok((Some(output), counters))
            }
            Self::Part(sink, _) => {
                let mut counters = Counters::default();
                counters.count(name::MAP_OUTPUT_RECORDS, sink.finish()?);
                Ok((None, counters))
            }
        }
    }
}

/// The collector configuration for this attempt.
pub(crate) fn config(ctx: &TaskContext) -> CollectorConfig {
    let wanted = if ctx.spec.sort_bytes == 0 { u64::MAX } else { ctx.spec.sort_bytes };
    CollectorConfig {
        store: ctx.store.clone(),
        job: ctx.job_id,
        reduces: ctx.spec.reduces,
        route: ctx.route(),
        compress: ctx.spec.compress,
        memory: wanted.min(ctx.memory) as usize,
        watchdog: ctx.monitor.watchdog.clone(),
    }
}

/// Runs the job's native mapper on a dedicated thread.
pub(crate) async fn native(
    ctx: &TaskContext,
    work: &MapWork,
    inbox: mpsc::Receiver<Result<ReadEvent, Error>>,
    part: Option<Sink>,
) -> Result<Result<(Option<Output>, Counters), Error>, Aborted> {
    let Some(job) = &ctx.native else { return Ok(Err(Error::Cancelled)) };
    let is_output = part.is_some();
    let out = match part {
        Some(sink) => MapSink::Part(Box::new(sink), job.format),
        None => {
            let combiner = Combiner::from(&job.combine);
            MapSink::Collect(Box::new(Collector::new(config(ctx), combiner)))
        }
    };
    let mapping = NativeMap {
        mapper: (job.mapper)(is_output),
        out: MapperOutput { out, counters: Counters::default(), monitor: ctx.monitor.clone() },
        pieces: work.pieces.clone(),
        skip: work.skip.clone(),
        named_from: ctx.spec.named_from,
        needs: if ctx.spec.read_options().raw { TextNeeds::Bytes } else { job.needs },
        monitor: ctx.monitor.clone(),
        number: 0,
        skipped: 0,
    };
    ctx.run_user_code(move || mapping.run(inbox)).await
}

/// The output that a native mapper writes to, with the mapper's own counters.
struct MapperOutput {
    out: MapSink,
    counters: Counters,
    monitor: Arc<AttemptMonitor>,
}

impl RawOutput for MapperOutput {
    fn emit(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.monitor.check()?;
        self.monitor.watchdog.switch(|| self.out.put(key, value))
    }

    fn emit_number(&mut self, key: &[u8], value: u64) -> Result<(), Error> {
        self.monitor.check()?;
        self.monitor.watchdog.switch(|| match &mut self.out {
            MapSink::Collect(collector) => collector.add(key, value),
            part @ MapSink::Part(..) => part.put(key, &value.to_be_bytes()),
        })
    }

    fn count(&mut self, group: &str, name: &str, amount: u64) {
        self.monitor.watchdog.switch(|| self.counters.add(group, name, amount));
    }
}

/// The state of a native map attempt, owned by its thread.
struct NativeMap {
    mapper: Box<dyn RawMapper>,
    out: MapperOutput,
    pieces: Vec<Piece>,
    skip: Vec<u64>,
    named_from: usize,
    needs: TextNeeds,
    monitor: Arc<AttemptMonitor>,
    /// Index of the next record in the split.
    number: u64,
    skipped: u64,
}

impl NativeMap {
    fn run(
        mut self,
        mut inbox: mpsc::Receiver<Result<ReadEvent, Error>>,
    ) -> Result<(Option<Output>, Counters), Error> {
        let mut open: Option<(usize, RecordParser)> = None;
        let mut closed = 0;
        while let Some(feed) = inbox.blocking_recv() {
            self.monitor.check()?;
            match feed? {
                ReadEvent::Open(piece, parser) => open = Some((piece, *parser)),
                ReadEvent::Bytes(parts) => {
                    if let Some((piece, parser)) = &mut open {
                        self.guarded(|this| {
                            parts.iter().try_for_each(|bytes| {
                                parser
                                    .feed(bytes, &mut |parsed| this.map_record(*piece, &parsed))
                                    .map(|_| ())
                            })
                        })?;
                    }
                }
                ReadEvent::End => {
                    if let Some((_, parser)) = &mut open {
                        parser.end_here();
                    }
                }
                ReadEvent::Close => {
                    closed += 1;
                    if let Some((piece, parser)) = open.take() {
                        self.guarded(|this| {
                            parser.finish(&mut |parsed| this.map_record(piece, &parsed))
                        })?;
                    }
                }
            }
            self.monitor.records.store(self.number, Ordering::Relaxed);
            // A failed allocation parks this thread forever, so it must not hold the lock then.
            let counters = self.out.counters.clone();
            *self.monitor.counters.lock() = counters;
        }
        if closed < self.pieces.len() {
            return Err(Error::Cancelled);
        }
        self.guarded(|this| this.monitor.watchdog.switch(|| this.mapper.finish(&mut this.out)))?;
        let (output, mut counters) = self.out.out.finish()?;
        counters.merge(&self.out.counters);
        counters.count(name::MAP_INPUT_RECORDS, self.number - self.skipped);
        counters.count(name::SKIPPED, self.skipped);
        Ok((output, counters))
    }

    fn map_record(
        &mut self,
        piece: usize,
        parsed: &crate::data::input::record::ParsedRecord<'_>,
    ) -> Result<(), Error> {
        let number = self.number;
        self.number += 1;
        if self.skip.contains(&number) {
            self.skipped += 1;
            return Ok(());
        }
        let path = &self.pieces[piece].path;
        let Some(bytes) = self.needs.prepare(parsed.bytes) else {
            let reason = format!(
                "the line at byte {} is not UTF-8, so its words would not be recognized; convert the \
                 file, as with `iconv -f WINDOWS-1252 -t UTF-8`, or compare bytes with --raw",
                parsed.offset
            );
            return Err(Error::Input { path: path.clone(), reason });
        };
        self.monitor.current.begin(number, piece, parsed.offset);
        let named_from = self.named_from;
        let record = RawRecord { path, named_from, offset: parsed.offset, bytes: &bytes };
        let mapped = self.monitor.watchdog.switch(|| self.mapper.map(&record, &mut self.out));
        if mapped.is_ok() {
            self.monitor.current.end();
        }
        mapped
    }

    /// Runs user code and attributes a failure or panic to the current record.
    fn guarded(&mut self, work: impl FnOnce(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        let reason = match catch_unwind(AssertUnwindSafe(|| work(self))) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) if error.is_framework_error() => return Err(error),
            Ok(Err(error)) => error.to_string(),
            Err(panic) => panic_text(panic.as_ref()),
        };
        Err(self.monitor.current.failed(&self.pieces, reason))
    }
}

/// Describes the panic of a job's function.
pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    format!("the function panicked: {}", panic_message(panic))
}

/// The message in a panic's payload.
pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}
