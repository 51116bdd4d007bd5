//! What is run when the program of a task has failed (`-mapdebug`, `-reducedebug`), so that it can look at what is left,
//! and tell more than the program did. What failed, and why, is not known here.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{
    environment::Task,
    process::{self, Run},
    workdir::Workplace,
};
use crate::{
    error::Error,
    protocol::streaming::{CommandLine, Streaming},
    worker::task::Bench,
};

/// Bytes of what it says that are told.
const TOLD: usize = 4 << 10;

/// The failure, with what the script `words` has to say about it.
pub(crate) async fn ask(
    bench: &Bench,
    (program, words): (&Streaming, Option<&CommandLine>),
    at: (&Task, &Workplace),
    failed: Error,
) -> Error {
    let Some(words) = words else { return failed };
    let Error::Program { program: name, end, said } = failed else { return failed };
    let told = match run(bench, (program, words), at).await {
        Ok(told) => format!("the debug script says:\n{told}"),
        Err(error) => format!("the debug script: {error}"),
    };
    Error::Program { program: name, end, said: format!("{said}\n{told}") }
}

async fn run(
    bench: &Bench,
    (program, words): (&Streaming, &CommandLine),
    (task, place): (&Task, &Workplace),
) -> Result<String, Error> {
    let mut words = words.clone();
    words.extend(place.evidence(&bench.spec.properties).await?);
    // It reads nothing.
    let (_, input) = mpsc::channel::<Result<Bytes, Error>>(1);
    let (said, mut hear) = mpsc::channel::<Bytes>(process::QUEUE);
    let run = Run {
        world: &bench.world,
        gauge: &bench.gauge,
        command: task.command(&words, program, place.dir())?,
        timeout: program.timeout,
        exit_counts: false,
        log: None,
    };
    let hearing = async {
        let mut text = Vec::new();
        while let Some(bytes) = hear.recv().await {
            let room = TOLD.saturating_sub(text.len());
            text.extend_from_slice(&bytes[..bytes.len().min(room)]);
        }
        text
    };
    let (ran, text) = tokio::join!(run.all(input, said), hearing);
    ran?;
    Ok(String::from_utf8_lossy(&text).trim_end().to_owned())
}
