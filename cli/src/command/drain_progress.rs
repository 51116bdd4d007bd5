//! Shows the progress of the removal of servers.

use std::{cell::Cell, time::Duration};

use indicatif::{HumanDuration, ProgressBar};
use server::drain::{Step, describe_backlog};
use world::{Time, World};

use crate::output::{self, Output};

/// The minimum time between two lines of progress, when there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// A spinner on a terminal, and lines otherwise. Dropping it clears the spinner.
pub(super) struct DrainProgress<'a> {
    world: &'a World,
    output: Output,
    spinner: ProgressBar,
    print_at: Cell<Time>,
}

impl<'a> DrainProgress<'a> {
    pub(super) fn new(world: &'a World, output: Output) -> Self {
        let spinner = if output.json { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
        Self { world, output, spinner, print_at: Cell::new(world.clock.now()) }
    }

    pub(super) fn show(&self, step: Step<'_>) {
        let print = |text: &str| self.spinner.suspend(|| self.output.line(text));
        match step {
            Step::Draining { groups, bytes, rate } => {
                let (text, now) = (describe(groups, bytes, rate), self.world.clock.now());
                if !self.spinner.is_hidden() {
                    self.spinner.set_message(text);
                } else if now >= self.print_at.get() {
                    self.output.line(&text);
                    self.print_at.set(now + LINE_INTERVAL);
                }
            }
            Step::Waiting(reason) => print(&format!("waiting: {}", output::printable(reason))),
            Step::RemovedBlockServer(id) => print(&format!("removed block server {id}")),
            Step::RemovedCoordinator(id) => print(&format!("removed coordinator {id}")),
        }
    }
}

impl Drop for DrainProgress<'_> {
    fn drop(&mut self) {
        self.spinner.finish_and_clear();
    }
}

fn describe(groups: u32, bytes: u64, rate: u64) -> String {
    let mut text = format!("draining: {}", describe_backlog(groups, bytes));
    if let Some(seconds) = bytes.checked_div(rate).filter(|_| bytes > 0) {
        let left = HumanDuration(Duration::from_secs(seconds));
        text += &format!(" at {}/s, about {left} left", output::bytes(rate));
    }
    text
}
