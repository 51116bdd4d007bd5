//! Runs a streaming program as a combiner, once per partition of each spill.

use std::sync::Arc;

use tokio::{runtime::Handle, sync::mpsc};
use world::{Command, World};

use super::{
    pipe::{CHUNK_BYTES, OutputParser},
    process::{self, ProgramRun},
};
use crate::{
    data::shuffle::sorted::Sorted,
    error::Error,
    protocol::streaming::{Streaming, lines::line},
    worker::{
        monitor::AttemptMonitor,
        task::collect::{Emit, ExternalCombiner},
    },
};

/// A combiner program and the settings to run it with.
pub(crate) struct ProcessCombiner {
    pub(crate) world: World,
    pub(crate) monitor: Arc<AttemptMonitor>,
    pub(crate) program: Streaming,
    pub(crate) command: Command,
}

impl ExternalCombiner for ProcessCombiner {
    fn run(&mut self, source: &mut dyn Sorted, emit: &mut Emit<'_>) -> Result<(), Error> {
        if !source.advance()? {
            return Ok(());
        }
        let (to_program, from_source) = mpsc::channel(process::QUEUE_CAPACITY);
        let (stdout_tx, mut stdout_rx) = mpsc::channel::<bytes::Bytes>(process::QUEUE_CAPACITY);
        let run = ProgramRun {
            world: &self.world,
            monitor: &self.monitor,
            command: self.command.clone(),
            timeout: self.program.timeout,
            exit_counts: self.program.exit_counts,
            log: None,
        };
        let separator = &self.program.reduce_input;
        let feeding = async {
            let mut lines = Vec::new();
            loop {
                for part in line(source.key(), source.value(), separator) {
                    lines.extend_from_slice(part);
                }
                let more = source.advance()?;
                if !more || lines.len() >= CHUNK_BYTES {
                    let bytes = std::mem::take(&mut lines).into();
                    // A program may stop reading.
                    if to_program.send(Ok(bytes)).await.is_err() || !more {
                        drop(to_program);
                        return Ok::<_, Error>(());
                    }
                }
            }
        };
        let parsing = async {
            let mut parser = OutputParser::new(&self.program.map_output);
            while let Some(bytes) = stdout_rx.recv().await {
                parser.feed(&bytes, emit)?;
            }
            parser.finish(emit)
        };
        let all = async {
            let (fed, ran, parsed) =
                tokio::join!(feeding, run.run(from_source, stdout_tx), parsing);
            ran.and(fed).and(parsed)
        };
        Handle::current().block_on(all)
    }
}
