//! A PostgreSQL server with default settings and the tables of pgbench. It has no TCP port.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use launcher::{Process, Scratch};
use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::{cluster::run_checked, measure::scratch_in, network::wait_for, user};

/// Debian has a directory for each major version here.
const INSTALLATIONS: &str = "/usr/lib/postgresql";
/// The number of pgbench's clients. It is also the scale, because fewer rows in the table of
/// branches would make the clients wait for each other.
const CLIENTS: &str = "4";
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const BALANCE_CHECK: &str = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = \
                             (SELECT sum(delta) FROM pgbench_history)";

/// A running server. Stops on drop.
pub(crate) struct Postgres {
    server: Process,
    programs: Programs,
}

/// The programs of PostgreSQL, and a local directory for the socket and the logs.
struct Programs {
    dir: PathBuf,
    state: Scratch,
}

/// The directory with the programs of the newest installed version.
pub(crate) fn find_programs() -> Result<PathBuf> {
    let entries = fs::read_dir(INSTALLATIONS).into_iter().flatten().flatten();
    let dirs = entries.map(|entry| entry.path().join("bin"));
    let newest = dirs.filter(|dir| dir.join("initdb").is_file()).max();
    newest.context("PostgreSQL is missing; `make bench` installs it")
}

impl Programs {
    fn command(&self, name: &str) -> Command {
        // PostgreSQL refuses to run as root.
        let mut command = Command::new("setpriv");
        if geteuid().is_root() {
            command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
        }
        command.arg(self.dir.join(name)).current_dir(self.state.path()).env_clear();
        command.env("PGHOST", self.state.path()).env("PGDATABASE", "postgres");
        command
    }

    /// Runs a program, and returns its output.
    fn run(&self, name: &str, arguments: &[&str]) -> Result<String> {
        let output = self.command(name).args(arguments).output().context("start setpriv")?;
        ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn sql(&self, statement: &str) -> Result<String> {
        self.run("psql", &["--no-psqlrc", "--no-align", "--tuples-only", "--command", statement])
    }
}

impl Postgres {
    /// Creates a database in the new directory `data`, and starts its server.
    pub(crate) fn start(data: &Path) -> Result<Self> {
        let _root = user::root()?;
        let programs =
            Programs { dir: find_programs()?, state: scratch_in(&std::env::temp_dir())? };
        let state = programs.state.path();
        fs::create_dir(data)?;
        for dir in [data, state] {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
            if geteuid().is_root() {
                run_checked(Command::new("chown").arg("postgres:").arg(dir))?;
            }
        }
        let data = data.to_str().context("`--dir` is not UTF-8")?;
        programs.run("initdb", &["--auth=peer", "--locale=C", data])?;
        let log = state.join("server.log");
        let mut command = programs.command("postgres");
        command.args(["-D", data, "-c", "listen_addresses=", "-k"]).arg(state);
        let postgres = Self { server: Process::start(&mut command, &log)?, programs };
        let programs = &postgres.programs;
        wait_for("PostgreSQL", || Ok(programs.run("pg_isready", &[]).is_ok()))
            .with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
        programs.run("pgbench", &["--initialize", "--quiet", "--scale", CLIENTS])?;
        programs.sql("CHECKPOINT")?;
        Ok(postgres)
    }

    /// Runs pgbench's default transactions without pauses, and returns the latency of each.
    pub(crate) fn run_pgbench(&self, duration: Duration) -> Result<Vec<Duration>> {
        let _root = user::root()?;
        let time = format!("--time={}", duration.as_secs());
        let arguments = ["-n", "--client", CLIENTS, &time, "--log", "--log-prefix=latencies"];
        self.programs.run("pgbench", &arguments)?;
        ensure!(self.programs.sql(BALANCE_CHECK)?.trim() == "t", "pgbench's balances are wrong");
        let mut latencies = Vec::new();
        for entry in fs::read_dir(self.programs.state.path())? {
            let path = entry?.path();
            if path.file_stem() == Some("latencies".as_ref()) {
                latencies.extend(parse_log(&fs::read_to_string(path)?)?);
            }
        }
        ensure!(!latencies.is_empty(), "pgbench logged no transaction");
        Ok(latencies)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _root = user::root();
        // SIGQUIT ends the server's children too, which SIGKILL would leave on the mount.
        let _ = kill_process(Pid::from_child(&self.server), Signal::QUIT);
        let _ = self.server.wait_for_exit(STOP_TIMEOUT);
        // The fields are dropped without root's rights.
        let _ = fs::remove_dir_all(self.programs.state.path());
    }
}

/// The third field of each line is the latency in microseconds.
fn parse_log(log: &str) -> Result<Vec<Duration>> {
    let parse = |line: &str| {
        let latency = line.split(' ').nth(2).and_then(|field| field.parse().ok());
        latency.map(Duration::from_micros).with_context(|| format!("pgbench logged `{line}`"))
    };
    log.lines().map(parse).collect()
}
