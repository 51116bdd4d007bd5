//! Plumbing shared by streaming maps, combiners and reduces: pipes lines through an optional
//! program and parses the output into records.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{environment::Task, process::ProgramRun, workdir::WorkDir};
use crate::{
    error::Error,
    protocol::streaming::{
        CommandLine, Streaming,
        lines::{Format, LineSplitter},
    },
    worker::task::{TaskContext, collect::Emit},
};

/// Bytes of input sent to a program at once.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// Pipes the lines in `from` through the program `words`. Without a program, forwards them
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
            command: task.command(words, program, workdir.dir())?,
            timeout: program.timeout,
            exit_counts: program.exit_counts,
            log: workdir.log().await,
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

/// Parses a program's output into records.
pub(crate) struct OutputParser<'a> {
    splitter: LineSplitter,
    format: &'a Format,
}

impl<'a> OutputParser<'a> {
    pub(crate) fn new(format: &'a Format) -> Self {
        Self { splitter: LineSplitter::new(), format }
    }

    /// Parses the next bytes.
    pub(crate) fn feed(&mut self, bytes: &[u8], emit: &mut Emit<'_>) -> Result<(), Error> {
        let Self { splitter, format } = self;
        splitter.feed(bytes, &mut |text| record(format, text, emit))
    }

    /// Parses the last line at the end of the output.
    pub(crate) fn finish(self, emit: &mut Emit<'_>) -> Result<(), Error> {
        let Self { splitter, format } = self;
        splitter.finish(&mut |text| record(format, text, emit))
    }

    /// Parses everything that `output` delivers. Blocks, so call it on a blocking thread.
    pub(crate) fn drain(
        mut self,
        mut output: mpsc::Receiver<Bytes>,
        emit: &mut Emit<'_>,
    ) -> Result<(), Error> {
        while let Some(bytes) = output.blocking_recv() {
            self.feed(&bytes, emit)?;
        }
        self.finish(emit)
    }
}

fn record(format: &Format, text: &[u8], emit: &mut Emit<'_>) -> Result<(), Error> {
    let (key, value) = format.split(text);
    emit(key, value)
}
