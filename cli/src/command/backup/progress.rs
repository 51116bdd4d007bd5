//! Shows the progress of a backup command: as a bar on a terminal, and otherwise as occasional lines.

use std::{sync::Arc, time::Duration};

use backup::{Meter, Progress, Step};
use indicatif::ProgressBar;
use monitor::format::{throughput, time_span};
use parking_lot::Mutex;
use world::{Clock, Time, World};

use crate::{
    args::backup::Rate,
    output::{self, Output},
};

const LINE_INTERVAL: Duration = Duration::from_secs(10);

struct Display {
    clock: Arc<dyn Clock>,
    current: Mutex<Option<Current>>,
}

struct Current {
    step: Step,
    bar: ProgressBar,
    begun: Time,
    next_line: Time,
}

/// The bar disappears when the meter is dropped.
pub(super) fn meter(world: &World, rate: &Rate, output: Output) -> Meter {
    if output.json {
        return Meter::new(Arc::new(()), rate.rate);
    }
    let display = Display { clock: Arc::clone(&world.clock), current: Mutex::new(None) };
    Meter::new(Arc::new(display), rate.rate)
}

impl Progress for Display {
    fn begin(&self, step: Step, total: u64) {
        let mut current = self.current.lock();
        // Clears the previous bar first.
        *current = None;
        let bar = match step {
            Step::Copy => output::bytes_bar(total, true),
            _ => output::progress_bar(total, "{wide_bar} {pos}/{len} indexes, {eta} left"),
        };
        let begun = self.clock.now();
        *current = Some(Current { step, bar, begun, next_line: begun + LINE_INTERVAL });
    }

    fn advance(&self, units: u64) {
        let (mut current, now) = (self.current.lock(), self.clock.now());
        let Some(current) = current.as_mut() else { return };
        current.bar.inc(units);
        if current.bar.is_hidden() && now >= current.next_line {
            let elapsed = now.since(current.begun);
            // A run of many hours must not fill the log.
            current.next_line = now + (elapsed / 10).max(LINE_INTERVAL);
            output::notice(&current.line(elapsed));
        }
    }
}

impl Current {
    fn line(&self, elapsed: Duration) -> String {
        let (done, total) = (self.bar.position(), self.bar.length().unwrap_or(0));
        let rate = done.max(1) as f64 / elapsed.as_secs_f64();
        let left = time_span((total.saturating_sub(done) as f64 / rate) as u64);
        if self.step != Step::Copy {
            return format!("{done} of {total} indexes, {left} left");
        }
        let (done, total) = (output::bytes(done), output::bytes(total));
        format!("{done} of {total}, {}, {left} left", throughput(rate))
    }
}
