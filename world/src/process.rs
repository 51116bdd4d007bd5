//! Child processes with piped standard streams, each killed together with its process group.

use std::{collections::BTreeMap, io, path::PathBuf};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::oneshot,
};

/// The description of a child process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    /// A path, or a name that is looked up in the `PATH` of `environment`.
    pub program: String,
    /// The arguments after the program name.
    pub arguments: Vec<String>,
    /// Added to the environment of this process.
    pub environment: BTreeMap<String, String>,
    /// The working directory.
    pub directory: PathBuf,
    /// The address-space limit of each process, in bytes; `None` for no limit.
    pub memory: Option<u64>,
}

/// The exit status of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Exited with this code; 0 is success.
    Code(i32),
    /// Killed by this signal.
    Signal(i32),
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// A running child process. Dropping it kills its whole process group.
pub struct Process {
    /// Standard input. Dropping it signals end of file.
    pub input: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// Standard output.
    pub output: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Standard error.
    pub errors: Option<Box<dyn AsyncRead + Send + Unpin>>,
    exited: oneshot::Receiver<io::Result<Exit>>,
    kill: Box<dyn Fn() + Send + Sync>,
}

impl Process {
    /// Creates a handle that receives the exit status through `exited`. `kill` must be safe to call
    /// at any time.
    #[must_use]
    pub fn new(
        exited: oneshot::Receiver<io::Result<Exit>>,
        kill: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        Self { input: None, output: None, errors: None, exited, kill }
    }

    /// Waits for the process to exit. Call at most once.
    ///
    /// # Errors
    /// If the exit status cannot be obtained.
    pub async fn wait(&mut self) -> io::Result<Exit> {
        (&mut self.exited)
            .await
            .unwrap_or_else(|_| Err(io::Error::other("the exit status was lost")))
    }

    /// Kills the process group. Does nothing if the process has exited.
    pub fn kill(&self) {
        (self.kill)();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
