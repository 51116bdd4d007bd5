//! The error type of commands: a message for the user and an exit code for scripts.

use std::process::ExitCode;

/// The category of a failure. The discriminant is the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The command failed.
    Failed = 1,
    /// The arguments or the configuration are invalid.
    Usage = 2,
    /// The cluster is unreachable.
    Unreachable = 3,
    /// A check found damage.
    Damage = 4,
    /// A signal interrupted the command. Shells report the same code for SIGINT.
    Interrupted = 130,
}

/// An error and its exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) kind: Kind,
    pub(crate) error: anyhow::Error,
}

#[derive(Debug, thiserror::Error)]
#[error("see the command's output")]
struct Reported;

/// The result of a command.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    /// A failure with the given message.
    pub(crate) fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, error: anyhow::Error::msg(message.into()) }
    }

    /// A usage error.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Kind::Usage, message)
    }

    /// A failure that the command has described in its output, and that only sets the exit code.
    pub(crate) fn reported(kind: Kind) -> Self {
        Self { kind, error: Reported.into() }
    }

    /// Whether this comes from [`Failure::reported`].
    pub(crate) fn is_reported(&self) -> bool {
        self.error.is::<Reported>()
    }

    /// Prefixes the message with `prefix`.
    pub(crate) fn context(self, prefix: &'static str) -> Self {
        Self { error: self.error.context(prefix), ..self }
    }

    /// The exit code.
    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(self.kind as u8)
    }

    /// The failure in the format of `--json`.
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "error": format!("{:#}", self.error),
            "exit_code": self.kind as u8,
        })
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self { kind: Kind::Failed, error }
    }
}

impl From<&clap::Error> for Failure {
    /// Keeps the parser's message and tips, without the usage summary.
    fn from(error: &clap::Error) -> Self {
        if error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
            return Self::usage("a subcommand or an argument is required: see --help");
        }
        let text = error.to_string();
        let is_message = |part: &&str| !part.starts_with("Usage:") && !part.starts_with("For more");
        let one_line = |part: &str| part.split_whitespace().collect::<Vec<_>>().join(" ");
        let parts = text.trim_start_matches("error: ").split("\n\n").take_while(is_message);
        Self::usage(parts.map(one_line).collect::<Vec<_>>().join("; "))
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        let kind = match error {
            client::Error::Unreachable { .. } => Kind::Unreachable,
            client::Error::Failed { .. } | client::Error::Refused(_) => Kind::Failed,
        };
        Self { kind, error: error.into() }
    }
}

/// Converts other errors into failures.
pub(crate) trait OrFail<T> {
    /// Converts the error into a failure of `kind`, prefixed with `context`.
    fn or_fail(self, kind: Kind, context: impl FnOnce() -> String) -> Outcome<T>;
}

impl<T, E: Into<anyhow::Error>> OrFail<T> for Result<T, E> {
    fn or_fail(self, kind: Kind, context: impl FnOnce() -> String) -> Outcome<T> {
        self.map_err(|error| Failure { kind, error: error.into().context(context()) })
    }
}
