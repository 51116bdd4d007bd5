//! The arguments of `plumeria crash-test`.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{Args, builder::NonEmptyStringValueParser, value_parser};
use crash_test::{Fault, Point};

pub(super) const AFTER_HELP: &str = "\
Faults:
  kill-mount    the mount and its workload are killed
  freeze-mount  the mount stops until another has taken its files
  kill-server   a block server or a coordinator is killed and restarted
  power-loss    everything is killed, and the servers' disks lose what was not synced

Exit codes: 0 passed, 1 your check or workload failed after a fault, 2 one of your commands failed
without a fault, 3 the test could not run, 4 Plumeria failed, 130 interrupted.

Example:
  plumeria crash-test --run 'for n in 1 2 3; do echo $n >$n && sync $n . && echo $n; done' \\
      --check 'while read n; do grep -qx $n $n || exit; done'";

#[derive(Args, Debug)]
pub(crate) struct CrashTest {
    /// The workload: a shell command that prints a line whenever something is safe.
    #[arg(long, value_name = "COMMAND", requires = "check", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) run: Option<String>,
    /// A shell command that reads those lines, and fails if the files do not agree with them.
    #[arg(long, value_name = "COMMAND", requires = "run", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) check: Option<String>,
    /// A shell command that prepares the files in each round.
    #[arg(long, alias = "setup", value_name = "COMMAND", requires = "run", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) set_up: Option<String>,
    /// Run the workload on 1 or 2 mounts at once [default: 1, or 2 without --run].
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=2))]
    pub(crate) mounts: Option<u8>,
    /// Number of rounds with a fault.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = value_parser!(u32).range(..=1_000_000))]
    pub(crate) rounds: u32,
    /// Inject only these faults, separated by commas; --help lists them.
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    pub(crate) fault: Vec<Fault>,
    /// Inject each fault after this line of the workload, or after its `exit` [default: by the seed].
    #[arg(long, value_name = "N|exit")]
    pub(crate) after: Option<Point>,
    /// Repeat the faults of an earlier test [default: random].
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Stop a workload that does not end after this time [default: 30s].
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration)]
    pub(crate) time_limit: Option<Duration>,
    /// Fail a set-up command or a check that does not end after this time [default: 10m].
    #[arg(long, value_name = "D", requires = "run", value_parser = humantime::parse_duration)]
    pub(crate) check_time_limit: Option<Duration>,
    /// The cluster's lease: how long a frozen mount keeps its files. At least 2s [default: 6s].
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration)]
    pub(crate) lease: Option<Duration>,
    /// Make the scratch directory here [default: $TMPDIR, or /var/tmp].
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Make the disks of a power loss ignore syncs.
    #[arg(long, hide = true)]
    pub(crate) lying_disks: bool,
    /// Be the guard process of the test in this scratch directory.
    #[arg(long, hide = true, value_name = "DIR")]
    pub(crate) guard: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Helper {
    pub(crate) name: String,
    pub(crate) words: Vec<OsString>,
}
