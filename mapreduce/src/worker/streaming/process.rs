//! Runs one streaming program: pipes its input and output through bounded queues, parses its
//! standard error, and kills it on timeout or cancellation.

use std::{sync::Arc, sync::atomic::AtomicU64, sync::atomic::Ordering, time::Duration};

use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
};
use world::{Command, Exit, File, Process, World};

use crate::{
    error::Error, protocol::streaming::lines::LineSplitter, worker::monitor::AttemptMonitor,
};

/// Size of one read from the program.
const READ_BYTES: usize = 64 << 10;
/// Capacity of the queues to and from a program, in chunks.
pub(crate) const QUEUE_CAPACITY: usize = 8;
/// Maximum size of an attempt's standard error log.
const MAX_LOG_BYTES: u64 = 1 << 20;

/// One execution of a program.
pub(crate) struct ProgramRun<'a> {
    pub(crate) world: &'a World,
    pub(crate) monitor: &'a Arc<AttemptMonitor>,
    pub(crate) command: Command,
    pub(crate) timeout: Duration,
    pub(crate) exit_counts: bool,
    /// The log file for standard error.
    pub(crate) log: Option<Arc<dyn File>>,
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
        let mut process = self
            .world
            .tasks
            .process(&self.command)
            .map_err(|error| start_error(&self.command, &error))?;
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
        let done = {
            let all = async {
                let (fed, (), ()) = tokio::join!(feed, take, errors);
                fed
            };
            tokio::select! {
                biased;
                fed = all => fed,
                error = self.watch(&last_activity) => Err(error),
            }
        };
        drop(output);
        if done.is_err() {
            process.kill();
        }
        let ended = self.end(&mut process).await;
        done.and(ended)
    }

    async fn end(&self, process: &mut Process) -> Result<(), Error> {
        let ended = tokio::select! {
            biased;
            ended = process.wait() => ended,
            () = self.monitor.cancelled() => return Err(Error::Cancelled),
        };
        match ended {
            Ok(Exit::Code(0)) => Ok(()),
            Ok(Exit::Code(_)) if !self.exit_counts => Ok(()),
            Ok(exit) => Err(self.failed(exit.to_string())),
            Err(error) => Err(self.failed(error.to_string())),
        }
    }

    /// The error for a failed program, with the tail of its standard error.
    fn failed(&self, end: String) -> Error {
        let said = match self.monitor.tail() {
            tail if tail.is_empty() => "; standard error was empty".to_owned(),
            tail => format!("; last lines of standard error:\n{tail}"),
        };
        Error::Program { program: display_command(&self.command), end, said }
    }

    /// Completes with an error when the program times out or the attempt is cancelled.
    async fn watch(&self, last_activity: &AtomicU64) -> Error {
        let timed_out = async {
            if self.timeout.is_zero() {
                return std::future::pending().await;
            }
            loop {
                let last = world::Time(last_activity.load(Ordering::Relaxed));
                if self.world.clock.now().since(last) >= self.timeout {
                    return self.failed(format!(
                        "a timeout and was killed after {} s without activity \
                         (mapreduce.task.timeout)",
                        self.timeout.as_secs_f64()
                    ));
                }
                self.world.clock.sleep_until(last + self.timeout).await;
            }
        };
        tokio::select! {
            error = timed_out => error,
            () = self.monitor.cancelled() => Error::Cancelled,
        }
    }

    /// Reads standard error, applying `reporter:` lines and logging the rest.
    async fn read_stderr(
        &self,
        errors: Option<Box<dyn tokio::io::AsyncRead + Send + Unpin>>,
        touch: &(dyn Fn() + Sync),
    ) {
        let Some(mut errors) = errors else { return };
        let mut splitter = LineSplitter::new();
        let mut logged = self.log.as_ref().and_then(|log| log.size().ok()).unwrap_or(0);
        loop {
            let mut bytes = BytesMut::with_capacity(READ_BYTES);
            let end = matches!(errors.read_buf(&mut bytes).await, Ok(0) | Err(_));
            touch();
            let mut lines = Vec::new();
            let mut take = |line: &[u8]| {
                if !report(self.monitor, line) {
                    self.monitor.record_stderr(line);
                    lines.extend_from_slice(line);
                    lines.push(b'\n');
                }
                Ok(())
            };
            let _ = splitter.feed(&bytes, &mut take);
            if end {
                let _ = splitter.finish(&mut take);
                splitter = LineSplitter::new();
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
    let Some((group, name, amount)) = parsed else { return false };
    monitor.counters.lock().change(group, name, amount);
    true
}

fn display_command(command: &Command) -> String {
    let mut words = vec![command.program.clone()];
    words.extend(command.arguments.iter().cloned());
    words.join(" ")
}

fn start_error(command: &Command, error: &std::io::Error) -> Error {
    let reason = match error.kind() {
        std::io::ErrorKind::NotFound => {
            "the program, or the interpreter in its #! line, was not found on the worker; \
             ship it with -file or use a path that exists on every worker"
                .to_owned()
        }
        std::io::ErrorKind::PermissionDenied => {
            format!("{error}: make it executable (chmod +x)")
        }
        _ if error.raw_os_error() == Some(8) => {
            "not an executable format; a script needs a first line such as #!/bin/sh".to_owned()
        }
        _ => error.to_string(),
    };
    Error::Start { program: display_command(command), reason }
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
        assert_eq!(monitor.status(), "half way");
    }
}
