//! Runs one streaming program: pipes its input and output through bounded queues, parses its
//! standard error, and kills it on timeout, on cancellation, or if it uses too much memory.

use std::{
    path::PathBuf, sync::Arc, sync::atomic::AtomicU64, sync::atomic::Ordering, time::Duration,
};

use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
};
use world::{Exit, File, Process, Spawn, World};

use super::script;
use crate::{
    data::{counters::name, input::limit::RecordLimit},
    error::Error,
    protocol::streaming::lines::LineSplitter,
    worker::monitor::AttemptMonitor,
};

/// Size of one read from the program.
const READ_BYTES: usize = 64 << 10;
/// Capacity of the queues to and from a program, in chunks.
pub(crate) const QUEUE_CAPACITY: usize = 8;
/// Maximum size of an attempt's standard error log.
const MAX_LOG_BYTES: u64 = 1 << 20;
/// Interval between measurements of a program's memory.
const MEMORY_INTERVAL: Duration = Duration::from_millis(250);

/// How to run a program.
pub(crate) struct Launch {
    /// The command as the user gave it.
    pub(crate) spawn: Spawn,
    /// The command that is started, which also checks the pipes in the text for a shell.
    pub(crate) actual: Spawn,
    /// Exists if a stage of a shell's command has failed.
    pub(crate) failure_marker: Option<PathBuf>,
    /// The exit code 1 means only that nothing has matched.
    pub(crate) is_grep: bool,
    /// The file names of the user's own code, which a failure message should mention.
    pub(crate) scripts: Vec<String>,
    /// The limit on the resident memory of the process tree in bytes, and the limit's property.
    pub(crate) memory: Option<(u64, &'static str)>,
    pub(crate) timeout: Duration,
    pub(crate) exit_counts: bool,
}

/// One execution of a program.
pub(crate) struct ProgramRun<'a> {
    pub(crate) world: &'a World,
    pub(crate) monitor: &'a Arc<AttemptMonitor>,
    pub(crate) launch: &'a Launch,
    /// The log file for standard error.
    pub(crate) log: Option<Arc<dyn File>>,
    /// The job cannot succeed without this program.
    pub(crate) is_required: bool,
}

impl ProgramRun<'_> {
    /// Runs the program with `input` as standard input and `output` as standard output.
    ///
    /// A program may stop reading early. Only its exit status decides the result.
    pub(crate) async fn run(
        self,
        mut input: mpsc::Receiver<Result<Bytes, Error>>,
        output: mpsc::Sender<Bytes>,
    ) -> Result<(), Error> {
        let spawn = &self.launch.spawn;
        let mut process = match self.world.tasks.spawn_process(&self.launch.actual) {
            Ok(process) => process,
            Err(error) => {
                self.check_script(None).await?;
                return Err(start_error(spawn, &error));
            }
        };
        let last_activity = AtomicU64::new(self.world.clock.now().0);
        let touch = || last_activity.store(self.world.clock.now().0, Ordering::Relaxed);
        let stdin = process.input.take();
        let feed = async {
            let Some(mut stdin) = stdin else { return Ok(()) };
            while let Some(bytes) = input.recv().await {
                if stdin.write_all(&bytes?).await.is_err() {
                    break;
                }
                touch();
            }
            Ok::<_, Error>(())
        };
        let stdout = process.output.take();
        let take = async {
            let Some(mut stdout) = stdout else { return };
            loop {
                let mut bytes = BytesMut::with_capacity(READ_BYTES);
                match stdout.read_buf(&mut bytes).await {
                    Ok(0) | Err(_) => return,
                    Ok(_) => {}
                }
                touch();
                // The receiver has failed and reports the cause itself.
                if output.send(bytes.freeze()).await.is_err() {
                    return;
                }
            }
        };
        let errors = self.read_stderr(process.errors.take(), &touch);
        let mut limits = std::pin::pin!(self.watch(&last_activity, process.id()));
        let done = {
            let all = async {
                let (fed, (), ()) = tokio::join!(feed, take, errors);
                fed
            };
            tokio::select! {
                biased;
                fed = all => fed,
                error = &mut limits => Err(error),
            }
        };
        drop(output);
        self.end(&mut process, done, limits).await
    }

    /// Waits for the program's exit. `done` is the result of its I/O, and `limits` is only polled
    /// if that is a success.
    async fn end(
        &self,
        process: &mut Process,
        done: Result<(), Error>,
        limits: impl Future<Output = Error>,
    ) -> Result<(), Error> {
        if done.is_err() {
            process.kill();
            tokio::select! {
                _ = process.wait() => {}
                () = self.monitor.cancelled() => {}
            }
            return done;
        }
        let ended = tokio::select! {
            biased;
            ended = process.wait() => ended,
            error = limits => return Err(error),
        };
        if self.has_failed_stage().await {
            self.check_script(None).await?;
            return Err(self.failed("an error in one of its stages".to_owned()));
        }
        if let Ok(Exit::Code(code @ 1..)) = ended {
            self.check_script(Some(code)).await?;
        }
        match ended {
            Ok(Exit::Code(_)) if !self.launch.exit_counts => Ok(()),
            Ok(Exit::Code(0)) => Ok(()),
            Ok(Exit::Code(1)) if self.launch.is_grep => Ok(()),
            Ok(exit) => Err(self.failed(exit.to_string())),
            Err(error) => Err(self.failed(error.to_string())),
        }
    }

    async fn has_failed_stage(&self) -> bool {
        let Some(marker) = self.launch.failure_marker.clone().filter(|_| self.is_required) else {
            return false;
        };
        let disk = self.world.disk.clone();
        self.world.blocking(move || disk.exists(&marker)).await
    }

    /// Fails if a defect of a script explains the exit `code`, or the failure to start.
    async fn check_script(&self, code: Option<i32>) -> Result<(), Error> {
        let (disk, spawn) = (self.world.disk.clone(), self.launch.spawn.clone());
        let defect = self.world.blocking(move || script::find_defect(disk.as_ref(), &spawn, code));
        let Some(reason) = defect.await else { return Ok(()) };
        if self.is_required {
            self.monitor.set_fatal();
        }
        Err(Error::Start { program: display_command(&self.launch.spawn), reason })
    }

    /// The error for a failed program, with the tail of its standard error.
    fn failed(&self, end: String) -> Error {
        let said = match self.monitor.stderr.lock().excerpt(&self.launch.scripts) {
            tail if tail.is_empty() => "; standard error was empty".to_owned(),
            tail => format!("; last lines of standard error:\n{tail}"),
        };
        Error::Program { program: display_command(&self.launch.spawn), end, said }
    }

    /// Completes with an error when the program exceeds a limit or the attempt is cancelled.
    async fn watch(&self, last_activity: &AtomicU64, id: Option<u32>) -> Error {
        let timeout = self.launch.timeout;
        let timed_out = async {
            if timeout.is_zero() {
                return std::future::pending().await;
            }
            loop {
                let last = world::Time(last_activity.load(Ordering::Relaxed));
                if self.world.clock.now().since(last) >= timeout {
                    return self.failed(format!(
                        "a timeout and was killed after {} s without activity \
                         (mapreduce.task.timeout)",
                        timeout.as_secs_f64()
                    ));
                }
                self.world.clock.sleep_until(last + timeout).await;
            }
        };
        tokio::select! {
            error = timed_out => error,
            error = self.watch_memory(id) => error,
            () = self.monitor.cancelled() => Error::Cancelled,
        }
    }

    /// Completes with an error when two measurements in a row exceed the memory limit. One is not
    /// enough, because a process counts twice between fork and exec.
    async fn watch_memory(&self, id: Option<u32>) -> Error {
        let (Some((limit, property)), Some(id)) = (self.launch.memory, id) else {
            return std::future::pending().await;
        };
        let mut previous = 0;
        loop {
            self.world.clock.sleep(MEMORY_INTERVAL).await;
            let tasks = self.world.tasks.clone();
            let resident = match self.world.blocking(move || tasks.resident_bytes(id)).await {
                Ok(resident) => resident,
                Err(error) => return Error::disk(format!("reading /proc for {property}"), error),
            };
            if resident.min(previous) > limit {
                return self.failed(format!(
                    "{} MiB of resident memory and was killed; the limit is {} MiB ({property})",
                    resident.div_ceil(1 << 20),
                    limit >> 20,
                ));
            }
            previous = resident;
        }
    }

    /// Reads standard error, applying `reporter:` lines and logging the rest.
    async fn read_stderr(
        &self,
        errors: Option<Box<dyn tokio::io::AsyncRead + Send + Unpin>>,
        touch: &(dyn Fn() + Sync),
    ) {
        let Some(mut errors) = errors else { return };
        let new_splitter = || LineSplitter::new(RecordLimit::none());
        let (mut splitter, mut unterminated) = (new_splitter(), 0);
        let mut logged = self.log.as_ref().and_then(|log| log.size().ok()).unwrap_or(0);
        loop {
            let mut bytes = BytesMut::with_capacity(READ_BYTES);
            let end = matches!(errors.read_buf(&mut bytes).await, Ok(0) | Err(_));
            touch();
            let mut lines = Vec::new();
            let mut take = |line: &[u8]| {
                if !report(self.monitor, line) {
                    self.monitor.stderr.lock().push(line);
                    lines.extend_from_slice(line);
                    lines.push(b'\n');
                }
                Ok(())
            };
            let _ = splitter.feed(&bytes, &mut take);
            unterminated = if bytes.contains(&b'\n') { 0 } else { unterminated + bytes.len() };
            // Cutting a line that is longer than the log bounds its memory.
            if end || unterminated as u64 > MAX_LOG_BYTES {
                let _ = splitter.finish(&mut take);
                (splitter, unterminated) = (new_splitter(), 0);
            }
            lines.truncate(MAX_LOG_BYTES.saturating_sub(logged) as usize);
            if let Some(log) = self.log.clone().filter(|_| !lines.is_empty()) {
                let at = logged;
                logged += lines.len() as u64;
                // A log write error must not fail the task.
                let written = self.world.blocking(move || log.write_all_at(&lines, at)).await;
                if let Err(error) = written {
                    tracing::warn!(%error, "cannot write the attempt's log");
                }
            }
            if end {
                return;
            }
        }
    }
}

/// Applies a `reporter:` line. Returns false for any other line.
fn report(monitor: &AttemptMonitor, line: &[u8]) -> bool {
    let Some(rest) = line.strip_prefix(b"reporter:") else { return false };
    let text = String::from_utf8_lossy(rest);
    if let Some(status) = text.strip_prefix("status:") {
        monitor.set_status(status.trim());
        return true;
    }
    let Some(counter) = text.strip_prefix("counter:") else { return false };
    // The amount follows the last comma, because names may contain commas, as in Hadoop.
    let parsed = counter.rsplit_once(',').and_then(|(names, amount)| {
        let (group, name) = names.split_once(',')?;
        Some((group.trim(), name.trim(), amount.trim().parse::<i64>().ok()?))
    });
    let Some((group, name, amount)) = parsed else {
        monitor.counters.lock().refuse(name::INVALID_UPDATES);
        return false;
    };
    monitor.counters.lock().change(group, name, amount);
    true
}

fn display_command(spawn: &Spawn) -> String {
    let words = [&spawn.program].into_iter().chain(&spawn.arguments);
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

fn start_error(spawn: &Spawn, error: &std::io::Error) -> Error {
    let reason = match error.kind() {
        std::io::ErrorKind::NotFound => {
            "the program, or the interpreter in its #! line, was not found on the worker; \
             ship it with -file or use a path that exists on every worker"
                .to_owned()
        }
        std::io::ErrorKind::PermissionDenied => {
            let user =
                spawn.user.map_or("the worker's user".into(), |ids| format!("user {}", ids.uid));
            format!(
                "{error}: {user} cannot find or execute the program or its interpreter; check their \
                 modes, or ship the program with -file"
            )
        }
        std::io::ErrorKind::ArgumentListTooLong => {
            format!("{error}: shorten the properties with -D stream.jobconf.truncate.limit=20000")
        }
        _ if error.raw_os_error() == Some(8) => {
            "not an executable format; a script needs a first line such as #!/bin/sh".to_owned()
        }
        _ => error.to_string(),
    };
    Error::Start { program: display_command(spawn), reason }
}

#[cfg(test)]
mod tests {
    use super::report;
    use crate::worker::monitor::AttemptMonitor;

    #[test]
    fn reporter_lines_are_parsed() {
        let monitor = AttemptMonitor::default();
        assert!(report(&monitor, b"reporter:counter:words,long ones,3"));
        assert!(report(&monitor, b"reporter:counter:words,long ones,5"));
        assert!(report(&monitor, b"reporter:counter:words,long ones,-1"));
        assert!(report(&monitor, b"reporter:counter:g,a,b,1"));
        assert!(report(&monitor, b"reporter:status:half way"));
        for line in
            [&b"reporter:counter:g,n"[..], b"reporter:counter:g,n,x", b"reporter:other", b"x"]
        {
            assert!(!report(&monitor, line), "{line:?}");
        }
        let counters = monitor.counters.lock();
        assert_eq!((counters.get("words", "long ones"), counters.get("g", "a,b")), (7, 1));
        assert!(counters.check().is_err());
        assert_eq!(monitor.status(), "half way");
    }
}
