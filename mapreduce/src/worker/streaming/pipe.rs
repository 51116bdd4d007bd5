//! Plumbing shared by streaming maps, combiners and reduces: pipes bytes through an optional
//! program, parses the output into records, and formats records for the job's output.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{environment::Task, process::ProgramRun, workdir::WorkDir};
use crate::{
    data::input::limit::RecordLimit,
    error::Error,
    protocol::streaming::{
        CommandLine, Streaming,
        encoding::{BinarySplitter, Encoding},
        lines::{Format, LineSplitter, line},
    },
    worker::task::{TaskContext, collect::Emit, sink::Sink},
};

/// Bytes of input sent to a program at once.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// Pipes the bytes in `from` through the program `words`. Without a program, forwards them
/// unchanged.
pub(crate) async fn run_program(
    ctx: &TaskContext,
    (program, words): (&Streaming, Option<&CommandLine>),
    (task, workdir): (&Task, &WorkDir),
    mut from: mpsc::Receiver<Result<Bytes, Error>>,
    to: mpsc::Sender<Bytes>,
) -> Result<(), Error> {
    if let Some(words) = words {
        let run = ProgramRun {
            world: &ctx.world,
            monitor: &ctx.monitor,
            launch: &task.launch(words, program)?,
            log: workdir.log().await,
            is_required: true,
        };
        return run.run(from, to).await;
    }
    while let Some(bytes) = from.recv().await {
        if to.send(bytes?).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// The limit on the records that a program writes. `name` describes the program. A longer record
/// ends the job.
pub(crate) fn output_limit(ctx: &TaskContext, name: String) -> RecordLimit {
    let monitor = ctx.monitor.clone();
    RecordLimit::new(ctx.spec.max_record_bytes(), move |reason| {
        monitor.set_fatal();
        Error::Spec(format!("cannot read the output of {name}: {reason}"))
    })
}

/// Parses a program's output into records.
pub(crate) enum OutputParser {
    Lines(Box<(LineSplitter, LineParser)>),
    Binary(BinarySplitter),
}

/// Divides lines into keys and values.
pub(crate) struct LineParser {
    format: Format,
    /// A line may end with CR LF.
    accepts_crlf: bool,
    /// See [`Streaming::kept_separator`].
    kept_separator: Option<String>,
    value: Vec<u8>,
}

impl LineParser {
    fn record(&mut self, text: &[u8], emit: &mut Emit<'_>) -> Result<(), Error> {
        let Some(separator) = &self.kept_separator else {
            let text = text.strip_suffix(b"\r").filter(|_| self.accepts_crlf).unwrap_or(text);
            let (key, value) = self.format.split(text);
            return emit(key, value);
        };
        let (key, value) = self.format.split(text);
        if key.len() == text.len() || *separator == self.format.separator {
            return emit(key, &text[key.len()..]);
        }
        self.value.clear();
        self.value.extend(separator.as_bytes().iter().chain(value));
        emit(key, &self.value)
    }
}

/// How parsed output ended. A program that dies may leave a partial record, and its own failure is
/// then the error to report.
#[must_use]
#[derive(Default)]
pub(crate) struct Ending(Option<Error>);

impl Ending {
    /// Fails if the output ended inside a record.
    pub(crate) fn check(self) -> Result<(), Error> {
        self.0.map_or(Ok(()), Err)
    }
}

impl OutputParser {
    /// `limit` is `None` for records that the worker passes through. Their length is already
    /// bounded, and a final CR in them is data.
    pub(crate) fn new(
        encoding: Encoding,
        (format, kept_separator): (&Format, Option<&str>),
        limit: Option<RecordLimit>,
    ) -> Self {
        let (accepts_crlf, limit) = (limit.is_some(), limit.unwrap_or_else(RecordLimit::none));
        if encoding != Encoding::Text {
            return Self::Binary(BinarySplitter::new(encoding, limit));
        }
        let kept_separator = kept_separator.map(str::to_owned);
        let parser =
            LineParser { format: format.clone(), accepts_crlf, kept_separator, value: Vec::new() };
        Self::Lines(Box::new((LineSplitter::new(limit), parser)))
    }

    /// Parses the next bytes.
    pub(crate) fn feed(&mut self, bytes: &[u8], emit: &mut Emit<'_>) -> Result<(), Error> {
        match self {
            Self::Lines(lines) => {
                let (splitter, parser) = &mut **lines;
                splitter.feed(bytes, &mut |text| parser.record(text, emit))
            }
            Self::Binary(splitter) => splitter.feed(bytes, emit),
        }
    }

    /// Parses the last record at the end of the output.
    pub(crate) fn finish(self, emit: &mut Emit<'_>) -> Result<Ending, Error> {
        match self {
            Self::Lines(lines) => {
                let (splitter, mut parser) = *lines;
                splitter.finish(&mut |text| parser.record(text, emit))?;
                Ok(Ending(None))
            }
            Self::Binary(splitter) => splitter.finish(emit).map(Ending),
        }
    }

    /// Parses everything that `output` delivers. Blocks, so call it on a blocking thread.
    pub(crate) fn drain(
        mut self,
        mut output: mpsc::Receiver<Bytes>,
        emit: &mut Emit<'_>,
    ) -> Result<Ending, Error> {
        while let Some(bytes) = output.blocking_recv() {
            self.feed(&bytes, emit)?;
        }
        self.finish(emit)
    }
}

/// Writes a program's records as lines of the job's output.
pub(crate) struct LineWriter {
    encoding: Encoding,
    separator: String,
    text: Vec<u8>,
}

impl LineWriter {
    pub(crate) fn new(encoding: Encoding, program: &Streaming) -> Self {
        let is_kept = program.kept_separator(encoding).is_some();
        let separator = if is_kept { String::new() } else { program.output.clone() };
        Self { encoding, separator, text: Vec::new() }
    }

    pub(crate) fn write(&mut self, sink: &mut Sink, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if self.encoding == Encoding::Text {
            return sink.record(&line(key, value, &self.separator));
        }
        self.text.clear();
        self.encoding.put_text(key, &mut self.text);
        let key_length = self.text.len();
        self.encoding.put_text(value, &mut self.text);
        let (key, value) = self.text.split_at(key_length);
        sink.record(&line(key, value, &self.separator))
    }
}
