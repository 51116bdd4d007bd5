//! Child processes with piped standard streams, each killed together with its process group.

use std::{collections::BTreeMap, ffi::OsString, io, path::PathBuf};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::oneshot,
};

/// A user and that user's primary group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserIds {
    /// The user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
}

/// The description of a child process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spawn {
    /// A path, or a name that is looked up in the `PATH` of `environment`.
    pub program: OsString,
    /// The arguments after the program name.
    pub arguments: Vec<OsString>,
    /// Added to the inherited environment.
    pub environment: BTreeMap<OsString, OsString>,
    /// The working directory.
    pub directory: PathBuf,
    /// Runs the program as this user, in a new session, without
    /// capabilities. Set-user-ID files give the program no privileges. Of this process's
    /// environment it inherits only `PATH`, `JAVA_HOME`, the locale and the time zone.
    pub user: Option<UserIds>,
    /// The supplementary groups of `user`.
    pub groups: Vec<u32>,
}

impl Spawn {
    /// Describes `program`, run in `directory` as this process's user.
    #[must_use]
    pub fn new(program: impl Into<OsString>, directory: impl Into<PathBuf>) -> Self {
        Self { program: program.into(), directory: directory.into(), ..Self::default() }
    }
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
    pub(crate) id: Option<u32>,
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
        Self { input: None, output: None, errors: None, id: None, exited, kill }
    }

    /// The operating system's process ID, if the process is a real one.
    #[must_use]
    pub fn id(&self) -> Option<u32> {
        self.id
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
