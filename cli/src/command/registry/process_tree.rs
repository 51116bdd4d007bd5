//! A program and all the processes that it starts.
//!
//! A process group would take the terminal away from the program, and would miss those that leave it.
//! So this process adopts the orphans, and all of them stay its descendants.

use std::{io, process::Command};

use runtime::{descendants, launch};
use rustix::process::{Pid, Signal, WaitOptions, wait};
use tokio::signal::unix::{self, SignalKind};

/// How a program has ended.
#[derive(Clone, Copy)]
pub(super) enum Ended {
    Exited(i32),
    Killed(i32),
}

impl Ended {
    /// Returns the exit code, as a shell reports it. What a killed program has left behind is killed too.
    pub(super) fn finish(self) -> i32 {
        match self {
            Self::Exited(code) => code,
            Self::Killed(signal) => {
                kill_all();
                128 + signal
            }
        }
    }
}

pub(super) struct Tree {
    program: Pid,
    ended: Option<Ended>,
    waits_for_all: bool,
    exits: unix::Signal,
}

impl Tree {
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        descendants::adopt_orphans()?;
        let exits = unix::signal(SignalKind::child())?;
        let program = Pid::from_child(&command.spawn()?);
        Ok(Self { program, ended: None, waits_for_all: false, exits })
    }

    /// Makes [`Self::wait`] also wait for what the program leaves behind.
    pub(super) const fn wait_for_all(&mut self) {
        self.waits_for_all = true;
    }

    /// Waits for the end of the program.
    pub(super) async fn wait(&mut self) -> Ended {
        loop {
            let has_children = loop {
                match wait(WaitOptions::NOHANG) {
                    Ok(Some((pid, status))) if pid == self.program => {
                        let killed = status.terminating_signal().map(Ended::Killed);
                        self.ended = killed.or(status.exit_status().map(Ended::Exited));
                    }
                    Ok(Some(_)) => {}
                    Ok(None) => break true,
                    Err(_) => break false,
                }
            };
            if let Some(ended) = self.ended.filter(|_| !(self.waits_for_all && has_children)) {
                return ended;
            }
            self.exits.recv().await;
        }
    }
}

pub(super) fn signal_all(signal: Signal) {
    descendants::list(&[]).into_iter().for_each(|id| launch::signal(id, signal));
}

pub(super) fn kill_all() {
    descendants::kill_all(&[]);
}
