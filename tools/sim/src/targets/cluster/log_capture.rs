//! Copies the log messages of simulated processes into the schedule's trace, with the simulated
//! time and the machine's id.

use std::{
    fmt::{self, Write},
    sync::Arc,
};

use parking_lot::Mutex;
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};
use world::Clock;

use super::recorder::Recorder;
use crate::runtime::executor::MachineId;

/// A `tracing` subscriber that records events and ignores spans.
pub(super) struct LogCapture {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) running: Box<dyn Fn() -> Option<MachineId> + Send + Sync>,
    pub(super) recorder: Arc<Mutex<Recorder>>,
}

impl Subscriber for LogCapture {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::DEBUG
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(String::new());
        event.record(&mut line);
        let now = self.clock.now().as_duration();
        let machine = (self.running)().map_or_else(String::new, |machine| machine.to_string());
        let (level, target) = (event.metadata().level(), event.metadata().target());
        self.recorder.lock().log(now, || format!("[{machine}] {level} {target}:{}", line.0));
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}
