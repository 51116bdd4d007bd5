//! Supervises the child processes of `plumeria dev --processes`.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    thread::JoinHandle,
    time::Duration,
};

use client::{config, failure::Outcome};

use crate::{
    datadir::DataDir,
    launch::{self, Lifetime},
};

/// One role that runs in a child process.
struct Service {
    /// The command line, starting with the role's subcommand.
    arguments: Vec<OsString>,
    log: PathBuf,
    process: Process,
}

/// The state of a service's process.
enum Process {
    None,
    /// A restart is in progress; the thread waits until the process reports that it is ready.
    Starting(JoinHandle<Outcome<launch::Started>>),
    Running(launch::Started),
}

/// Starts, restarts and stops the processes of a cluster.
#[derive(Default)]
pub(super) struct Supervisor(Vec<Service>);

impl Supervisor {
    pub(super) fn start(&mut self, dir: &DataDir, mountpoint: &Path, timeout: Duration) -> Outcome {
        let run = dir.run();
        for config in dir.coordinators() {
            let file = run.join(format!("coordinator-{}.toml", config.node));
            config::write(&file, &config)?;
            self.add("coordinator", &file);
        }
        for config in dir.blocks() {
            let file = run.join(format!("block-{}.toml", config.node));
            config::write(&file, &config)?;
            self.add("block", &file);
        }
        let name = mountpoint.file_name().unwrap_or_default().to_string_lossy().into_owned();
        self.0.push(Service {
            arguments: vec![
                "mount".into(),
                "--of-dev".into(),
                dir.client_file().into(),
                mountpoint.into(),
            ],
            log: run.join(format!("mount-{name}.log")),
            process: Process::None,
        });
        for config in dir.workers() {
            let file = run.join(format!("worker-{}.toml", config.node));
            config::write(&file, &config)?;
            self.add("worker", &file);
        }
        // Start coordinators and block servers concurrently, because each needs a Raft quorum to
        // become ready. Start clients afterwards, so that a server's failure is reported without
        // waiting for a client's timeout.
        for roles in [["coordinator", "block"], ["mount", "worker"]] {
            std::thread::scope(|scope| {
                let services =
                    self.0.iter_mut().filter(|service| roles.iter().any(|role| service.is(role)));
                let starts: Vec<_> =
                    services.map(|service| scope.spawn(move || service.start(timeout))).collect();
                starts.into_iter().try_for_each(|start| start.join().unwrap_or(Ok(())))
            })?;
        }
        Ok(())
    }

    fn add(&mut self, role: &str, file: &Path) {
        let arguments = vec![role.into(), "--config".into(), file.into()];
        self.0.push(Service { arguments, log: file.with_extension("log"), process: Process::None });
    }

    /// Starts block servers that were added and stops those that were removed.
    pub(super) fn sync_block_servers(&mut self, dir: &DataDir, timeout: Duration) -> Outcome {
        let run = dir.run();
        let file = |node: u64| run.join(format!("block-{node}.toml"));
        let blocks = dir.blocks();
        let wanted: Vec<OsString> = blocks.iter().map(|block| file(block.node).into()).collect();
        let is_removed = |service: &mut Service| {
            service.is("block")
                && service.arguments.last().is_some_and(|last| !wanted.contains(last))
        };
        for service in self.0.extract_if(.., is_removed) {
            service.stop(timeout);
        }
        for block in blocks {
            let file = file(block.node);
            let matches_file = |service: &Service| {
                service.arguments.last().is_some_and(|last| last.as_os_str() == file.as_os_str())
            };
            if !self.0.iter().any(matches_file) {
                config::write(&file, &block)?;
                self.add("block", &file);
            }
        }
        Ok(())
    }

    /// Restarts the services that have exited. Does not wait for them: a worker is not ready before
    /// the block servers are, and one of those may exit in the meantime.
    ///
    /// Returns true if the mount has exited, which shuts the cluster down.
    pub(super) fn restart_exited(&mut self, timeout: Duration) -> bool {
        for service in &mut self.0 {
            if service.has_exited() {
                if service.is_mount() {
                    return true;
                }
                tracing::warn!(
                    "process with log {} has exited; restarting it",
                    service.log.display()
                );
                service.restart(timeout);
            }
        }
        false
    }

    pub(super) fn stop(&mut self, timeout: Duration) {
        // Stop clients first, so that they can still write back.
        for roles in [&["mount", "worker"][..], &["block"], &["coordinator"]] {
            let group: Vec<_> = self
                .0
                .extract_if(.., |service| roles.iter().any(|role| service.is(role)))
                .collect();
            std::thread::scope(|scope| {
                for service in group {
                    scope.spawn(move || service.stop(timeout));
                }
            });
        }
    }
}

impl Service {
    fn start(&mut self, timeout: Duration) -> Outcome {
        self.process = Process::Running(launch::start(
            &self.arguments,
            &self.log,
            Lifetime::TiedToParent,
            timeout,
        )?);
        Ok(())
    }

    /// Starts the process in the background. [`Service::has_exited`] collects the result.
    fn restart(&mut self, timeout: Duration) {
        let (arguments, log) = (self.arguments.clone(), self.log.clone());
        self.process = Process::Starting(std::thread::spawn(move || {
            launch::start(&arguments, &log, Lifetime::TiedToParent, timeout)
        }));
    }

    /// Whether the process is neither running nor starting.
    fn has_exited(&mut self) -> bool {
        if let Process::Starting(thread) = &self.process
            && !thread.is_finished()
        {
            return false;
        }
        self.process = match std::mem::replace(&mut self.process, Process::None) {
            Process::Starting(thread) => match thread.join() {
                Ok(Ok(started)) => Process::Running(started),
                Ok(Err(failure)) => {
                    tracing::error!("{failure:#}");
                    Process::None
                }
                Err(_) => Process::None,
            },
            other => other,
        };
        match &mut self.process {
            Process::Running(started) => started.has_exited(),
            Process::None | Process::Starting(_) => true,
        }
    }

    fn stop(self, timeout: Duration) {
        let started = match self.process {
            Process::None => return,
            Process::Running(started) => started,
            Process::Starting(thread) => {
                if let Some(pid) = launch::read_pid(&self.log.with_extension("pid")) {
                    launch::signal(pid, rustix::process::Signal::TERM);
                }
                let Ok(Ok(started)) = thread.join() else { return };
                started
            }
        };
        started.stop(timeout);
    }

    fn is(&self, role: &str) -> bool {
        self.arguments.first().is_some_and(|first| first == role)
    }

    fn is_mount(&self) -> bool {
        self.is("mount")
    }
}
