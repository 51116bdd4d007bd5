//! Runs a streaming program as a combiner, once per partition of each spill.

use std::sync::Arc;

use tokio::{runtime::Handle, sync::mpsc};
use world::World;

use super::{
    pipe::{CHUNK_BYTES, OutputParser},
    process::{self, Launch, ProgramRun},
};
use crate::{
    data::{input::limit::RecordLimit, shuffle::sorted::Sorted},
    error::Error,
    protocol::streaming::{Streaming, encoding::Encodings},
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
    pub(crate) launch: Launch,
    pub(crate) limit: RecordLimit,
}

impl ExternalCombiner for ProcessCombiner {
    fn run(&mut self, source: &mut dyn Sorted, emit: &mut Emit<'_>) -> Result<(), Error> {
        if !source.advance()? {
            return Ok(());
        }
        let (to_program, from_source) = mpsc::channel(process::QUEUE_CAPACITY);
        let (stdout_tx, stdout_rx) = mpsc::channel::<bytes::Bytes>(process::QUEUE_CAPACITY);
        let run = ProgramRun {
            world: &self.world,
            monitor: &self.monitor,
            launch: &self.launch,
            log: None,
            is_required: true,
        };
        let separator = &self.program.reduce_input;
        let Encodings { map_output, reduce_input, .. } = self.program.encodings;
        let kept = self.program.kept_map_separator();
        let feeding = async {
            let mut lines = Vec::new();
            loop {
                let value = source.value();
                let record = (
                    source.key(),
                    value.strip_prefix(kept.unwrap_or_default().as_bytes()).unwrap_or(value),
                );
                reduce_input.put_record(map_output, record, separator, &mut lines);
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
            // Dropping the receiver after an error closes the program's output.
            let mut stdout_rx = stdout_rx;
            let limit = Some(self.limit.clone());
            let mut parser = OutputParser::new(map_output, (&self.program.map_output, kept), limit);
            while let Some(bytes) = stdout_rx.recv().await {
                parser.feed(&bytes, emit)?;
            }
            parser.finish(emit)
        };
        let all = async {
            let (fed, ran, parsed) =
                tokio::join!(feeding, run.run(from_source, stdout_tx), parsing);
            let ending = parsed?;
            ran.and(fed).and(ending.check())
        };
        Handle::current().block_on(all)
    }
}
