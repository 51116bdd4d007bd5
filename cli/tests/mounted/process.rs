//! A child process of a test.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use crate::harness::eventually;

/// A process that is killed if the test ends before it does.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    pub(crate) fn start(command: &mut Command, log: &Path) -> Self {
        let log = fs::File::create(log).unwrap();
        let command = command.stdout(log.try_clone().unwrap()).stderr(log);
        Self(command.stdin(Stdio::null()).spawn().unwrap())
    }

    pub(crate) fn wait_for_exit(&mut self, timeout: Duration) -> Option<i32> {
        eventually(timeout, || self.0.try_wait().unwrap().ok_or_else(|| "still running".into()))
            .code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
