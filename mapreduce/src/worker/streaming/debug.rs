//! Runs the `-mapdebug` or `-reducedebug` script after a program fails. The script can inspect the
//! working directory, and its output is added to the error.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{
    environment::Task,
    process::{self, ProgramRun},
    workdir::WorkDir,
};
use crate::{
    error::Error,
    protocol::streaming::{CommandLine, Streaming},
    worker::task::TaskContext,
};

/// Maximum script output included in the error.
const MAX_OUTPUT_BYTES: usize = 4 << 10;

/// Appends the output of the debug script `words` to a program failure.
pub(crate) async fn annotate_failure(
    ctx: &TaskContext,
    (program, words): (&Streaming, Option<&CommandLine>),
    at: (&Task, &WorkDir),
    failed: Error,
) -> Error {
    let Some(words) = words else { return failed };
    let Error::Program { program: name, end, said } = failed else { return failed };
    let output = match run(ctx, (program, words), at).await {
        Ok(output) => format!("debug script output:\n{output}"),
        Err(error) => format!("debug script failed: {error}"),
    };
    Error::Program { program: name, end, said: format!("{said}\n{output}") }
}

async fn run(
    ctx: &TaskContext,
    (program, words): (&Streaming, &CommandLine),
    (task, workdir): (&Task, &WorkDir),
) -> Result<String, Error> {
    let mut launch = task.launch(words, program)?;
    let files = workdir.debug_files(&ctx.spec.properties).await?;
    launch.spawn.arguments.extend(files.iter().map(Into::into));
    launch.actual.arguments.extend(files.iter().map(Into::into));
    launch.exit_counts = false;
    // The script's standard input is empty.
    let (_, input) = mpsc::channel::<Result<Bytes, Error>>(1);
    let (stdout_tx, mut stdout_rx) = mpsc::channel::<Bytes>(process::QUEUE_CAPACITY);
    let run = ProgramRun {
        world: &ctx.world,
        monitor: &ctx.monitor,
        launch: &launch,
        log: None,
        is_required: false,
    };
    let collecting = async {
        let mut text = Vec::new();
        while let Some(bytes) = stdout_rx.recv().await {
            let remaining = MAX_OUTPUT_BYTES.saturating_sub(text.len());
            text.extend_from_slice(&bytes[..bytes.len().min(remaining)]);
        }
        text
    };
    let (ran, text) = tokio::join!(run.run(input, stdout_tx), collecting);
    ran?;
    Ok(String::from_utf8_lossy(&text).trim_end().to_owned())
}
