//! A child process, and its notifications to a service manager.

use std::{
    fs, io,
    ops::{Deref, DerefMut},
    os::unix::net::UnixDatagram,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use crate::wait::retry;

/// A child process that is killed on drop.
pub struct Process(Child);

impl Process {
    /// Starts `command`.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        match command.spawn() {
            Ok(child) => Ok(Self(child)),
            Err(error) => Err(io::Error::new(error.kind(), format!("start {command:?}: {error}"))),
        }
    }

    /// Starts `command` without input. Its output replaces the file `log`.
    pub fn start(command: &mut Command, log: &Path) -> io::Result<Self> {
        let log = fs::File::create(log)?;
        Self::spawn(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
    }

    /// Waits until the process has exited.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        let running = format!("process {} is still running", self.id());
        retry(timeout, || self.try_wait().transpose().ok_or(&running))?
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Receives what a process reports to systemd.
pub struct Notifications(UnixDatagram);

impl Notifications {
    /// Makes `command` report to a new socket at `path`. Each message may take up to `timeout`.
    pub fn listen(command: &mut Command, path: &Path, timeout: Duration) -> io::Result<Self> {
        let _ = fs::remove_file(path);
        let socket = UnixDatagram::bind(path)?;
        socket.set_read_timeout(Some(timeout))?;
        command.env("NOTIFY_SOCKET", path);
        Ok(Self(socket))
    }

    /// Waits for the next message.
    pub fn receive(&self) -> io::Result<String> {
        let mut buffer = [0; 4096];
        // With a timeout, the call also ends when its thread is stopped and continued.
        let length = rustix::io::retry_on_intr(|| rustix::io::read(&self.0, &mut buffer))?;
        Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }
}
