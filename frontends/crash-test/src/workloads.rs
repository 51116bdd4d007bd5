//! The running workloads of a round, and the lines that they print.

use std::{
    fs::File,
    io::{self, PipeReader, Read as _, Write as _},
    os::fd::AsFd as _,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use crate::{
    children::{self, Children},
    plan::Point,
    verdict::{OrToolFailure as _, Step, Verdict},
};

/// The most that the workloads of a round may print.
const MAX_PRINTED_BYTES: usize = 256 << 20;
/// One read of this size empties a pipe.
const READ_BYTES: usize = 1 << 20;

struct Workload {
    id: u32,
    /// `None` once the output has ended, or does not count any more.
    pipe: Option<PipeReader>,
    /// The start of a line.
    pending: Vec<u8>,
    log: PathBuf,
    /// The fault has hit its mount, so it may fail.
    is_excused: bool,
}

/// Why a wait has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reached {
    Line,
    Exit,
    TimeLimit,
}

pub(crate) struct Workloads {
    all: Vec<Workload>,
    /// The complete lines of all workloads, in the order of their arrival.
    printed: File,
    buffer: Vec<u8>,
    bytes: usize,
    pub(crate) lines: u64,
    /// The verdict if a workload fails.
    pub(crate) blame: Verdict,
}

impl Workloads {
    pub(crate) fn new(printed: File) -> Self {
        let buffer = vec![0; READ_BYTES];
        Self {
            all: Vec::new(),
            printed,
            buffer,
            bytes: 0,
            lines: 0,
            blame: Verdict::FailedWithoutFault,
        }
    }

    pub(crate) fn start(
        &mut self,
        children: &mut Children,
        mut command: Command,
        log: PathBuf,
    ) -> Step {
        let (pipe, writer) = io::pipe().or_cannot("create a pipe")?;
        rustix::io::ioctl_fionbio(&pipe, true).or_cannot("create a pipe")?;
        let id = children.start(command.stdout(writer).stderr(children::create(&log)?))?;
        self.all.push(Workload {
            id,
            pipe: Some(pipe),
            pending: Vec::new(),
            log,
            is_excused: false,
        });
        Ok(())
    }

    /// Collects lines until `point`, the exit of all workloads, or the end of `limit`.
    pub(crate) fn run_until(
        &mut self,
        children: &mut Children,
        point: Point,
        limit: Duration,
    ) -> Step<Reached> {
        let started = Instant::now();
        loop {
            // The exits are read first, so that no line before them is missed.
            let exits = Vec::from_iter(self.all.iter().map(|it| children.exit_of(it.id)));
            self.collect()?;
            for (workload, exit) in self.all.iter().zip(&exits) {
                if let Some(status) = exit.filter(|it| !it.success() && !workload.is_excused) {
                    let quote = children::quote(&workload.log);
                    return Err(self
                        .blame
                        .because(format!("the workload has failed ({status}){quote}")));
                }
            }
            if matches!(point, Point::Line(number) if self.lines >= number.get()) {
                return Ok(Reached::Line);
            } else if exits.iter().all(Option::is_some) {
                return Ok(Reached::Exit);
            } else if started.elapsed() >= limit {
                return Ok(Reached::TimeLimit);
            }
            let pipes = self.all.iter().filter_map(|it| Some(it.pipe.as_ref()?.as_fd()));
            children::pause(&Vec::from_iter(pipes))?;
        }
    }

    fn collect(&mut self) -> Step {
        for workload in &mut self.all {
            let Some(pipe) = &mut workload.pipe else { continue };
            let new = match pipe.read(&mut self.buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                read => &self.buffer[..read.or_cannot("read the workload's output")?],
            };
            if new.is_empty() {
                workload.pipe = None;
            }
            let whole = new.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
            if whole > 0 {
                let lines = [&std::mem::take(&mut workload.pending), &new[..whole]].concat();
                self.printed.write_all(&lines).or_cannot("store the workload's output")?;
            }
            workload.pending.extend(&new[whole..]);
            self.lines += new.iter().filter(|byte| **byte == b'\n').count() as u64;
            self.bytes += new.len();
        }
        if self.bytes > MAX_PRINTED_BYTES {
            let mib = MAX_PRINTED_BYTES >> 20;
            let reason = format!(
                "the workload has printed over {mib} MiB: print less, or lower --time-limit"
            );
            return Err(Verdict::FailedWithoutFault.because(reason));
        }
        Ok(())
    }

    /// Lets the workload on the first mount fail.
    pub(crate) fn excuse_first(&mut self) {
        self.all[0].is_excused = true;
    }

    /// The processes of the workloads that no fault has hit.
    pub(crate) fn survivors(&self) -> Vec<u32> {
        self.all.iter().filter(|it| !it.is_excused).map(|it| it.id).collect()
    }

    /// Ends the first `count` workloads. What they have printed so far counts, but nothing later.
    pub(crate) fn kill(&mut self, children: &mut Children, count: usize) -> Step {
        self.all.iter().take(count).for_each(|workload| children.kill_group(workload.id));
        self.collect()?;
        for workload in self.all.iter_mut().take(count) {
            workload.pipe = None;
            workload.is_excused = true;
            let mut last = std::mem::take(&mut workload.pending);
            // Only a workload that has finished can have meant a line without its end.
            if !last.is_empty() && children.exit_of(workload.id).is_some_and(|it| it.success()) {
                last.push(b'\n');
                self.printed.write_all(&last).or_cannot("store the workload's output")?;
                self.lines += 1;
            }
        }
        Ok(())
    }
}
