//! A program and all the processes that it starts.
//!
//! A process group would take the terminal away from the program, and would miss those that leave it.
//! So this process adopts the orphans, and all of them stay its descendants.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    process::Command,
};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use tokio::signal::unix::{self, SignalKind};
use world::internal::procfs::{self, Task};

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
        if !procfs::has_own_ids() {
            return Err(io::Error::other("procfs is missing, or is that of another PID namespace"));
        }
        set_child_subreaper(Some(getpid()))?;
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

/// The descendants of this process, parents first.
fn descendants() -> Vec<u32> {
    let mut children = BTreeMap::<u32, Vec<u32>>::new();
    for id in procfs::process_ids().unwrap_or_default() {
        if let Ok(stat) = Task::of(id).stat() {
            children.entry(stat.parent).or_default().push(id);
        }
    }
    let (mut found, mut next) = (children.remove(&std::process::id()).unwrap_or_default(), 0);
    while let Some(parent) = found.get(next).copied() {
        found.extend(children.remove(&parent).unwrap_or_default());
        next += 1;
    }
    found
}

fn send(id: u32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(id.cast_signed()) {
        let _ = kill_process(pid, signal);
    }
}

pub(super) fn signal_all(signal: Signal) {
    descendants().into_iter().for_each(|id| send(id, signal));
}

/// Also kills the processes that are started meanwhile. One whose parent ends during a scan may be
/// missed by that, so the last two scans must find nothing new.
pub(super) fn kill_all() {
    let (mut killed, mut quiet_scans) = (BTreeSet::new(), 0);
    while quiet_scans < 2 {
        quiet_scans += 1;
        for id in descendants().into_iter().filter(|id| killed.insert(*id)) {
            send(id, Signal::KILL);
            quiet_scans = 0;
        }
    }
}
