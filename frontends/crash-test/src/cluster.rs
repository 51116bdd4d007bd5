//! The scratch cluster of one round. It is driven by the commands that a user would give.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use runtime::{descendants, launch};
use rustix::process::Signal;
use serde_json::Value;

use crate::{
    children::{self, Children},
    disks, helpers,
    options::Options,
    plan::SERVERS,
    scratch::{self, MOUNTS, SPARE, Scratch},
    verdict::{OrToolFailure as _, Step, Verdict},
};

/// The output of the latest command of the test itself.
const LOG: &str = "plumeria.log";
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time for a dead daemon's last threads to exit. A live one stays if its mount has a copy elsewhere.
const EXIT_GRACE: Duration = Duration::from_secs(2);
/// States of a session, as `plumeria sessions` names them.
const WITHIN_LEASE: &[&str] = &["live"];
const UNEXPIRED: &[&str] = &["live", "silent"];

struct Mount {
    daemon: u32,
    session: u64,
    /// It may have lost its session or its kernel connection, so it need not unmount cleanly.
    was_frozen: bool,
}

pub(crate) struct Cluster<'a> {
    pub(crate) scratch: &'a Scratch,
    pub(crate) children: &'a mut Children,
    options: &'a Options,
    /// Who is at fault if a step fails. Until the workload starts, that is probably this machine.
    pub(crate) blame: Verdict,
    /// A mount that no fault has hit has lost its session, and with it the commands' unsynced changes.
    pub(crate) has_lost_session: bool,
    /// The process `plumeria dev`.
    supervisor: Option<u32>,
    /// The process of each server, to notice one that has crashed by itself and was restarted.
    servers: BTreeMap<&'static str, u32>,
    mounts: BTreeMap<&'static str, Mount>,
    disks: Vec<u32>,
}

impl<'a> Cluster<'a> {
    pub(crate) fn create(
        scratch: &'a Scratch,
        children: &'a mut Children,
        options: &'a Options,
    ) -> Step<Self> {
        for name in [SPARE].iter().chain(&MOUNTS) {
            fs::create_dir(scratch.path(name)).or_cannot("create a mount point")?;
        }
        let mut cluster = Self {
            scratch,
            children,
            options,
            blame: Verdict::ToolFailed,
            has_lost_session: false,
            supervisor: None,
            servers: BTreeMap::new(),
            mounts: BTreeMap::new(),
            disks: Vec::new(),
        };
        cluster.start()?;
        Ok(cluster)
    }

    /// The limit for a step. After a fault, any step may have to wait for a lease first.
    fn timeout(&self) -> Duration {
        self.options.timeout.saturating_add(self.options.lease)
    }

    fn run(&mut self, what: &str, command: &mut Command, limit: Duration) -> Step {
        let ran = self.children.run(command, &self.scratch.path(LOG), limit)?;
        ran.map_err(|failure| self.blame.because(format!("{what} {failure}")))
    }

    fn plumeria(&mut self, name: &str, arguments: &[&dyn AsRef<OsStr>]) -> Step {
        let mut command = launch::own_command().or_cannot("find this program")?;
        command.arg(name).args(arguments).stdin(Stdio::null());
        // The copies of unsaved files go with the scratch directory.
        command.env("XDG_STATE_HOME", self.scratch.path("state"));
        command.arg(format!("--timeout={}", humantime::format_duration(self.timeout())));
        // The command's own timeout comes first, because its message names the cause.
        let work = if name == "fsck" { self.options.check_time_limit } else { Duration::ZERO };
        let limit = self.timeout().saturating_mul(2).saturating_add(work);
        self.run(&format!("`plumeria {name}`"), &mut command, limit)
    }

    fn pid(&self, name: &str) -> Option<u32> {
        launch::read_pid(&self.scratch.process_file(name, "pid"))
    }

    /// The process of the cluster that has the pid file `name`.
    fn process(&self, name: &str) -> Step<u32> {
        let own = self.pid(name).filter(|id| descendants::list(&[]).contains(id));
        own.ok_or_else(|| self.blame.because(format!("the process {name} is not running")))
    }

    fn start(&mut self) -> Step {
        let data = self.scratch.data();
        let spare = self.scratch.path(SPARE);
        let lease = format!("--lease={}", humantime::format_duration(self.options.lease));
        self.plumeria(
            "dev",
            &[
                &data,
                &spare,
                &lease,
                &"--coordinators=3",
                &"--processes",
                &"--no-dashboard",
                &"--detach",
            ],
        )?;
        self.supervisor = Some(self.process("dev")?);
        for server in SERVERS {
            self.servers.insert(server, self.process(server)?);
        }
        Ok(())
    }

    pub(crate) fn install_faulty_disks(&mut self) -> Step {
        self.plumeria("stop", &[&self.scratch.data()])?;
        self.disks = disks::install(self.scratch, self.children, self.options.timeout)?;
        self.start()
    }

    pub(crate) fn mount(&mut self, name: &'static str) -> Step {
        // An earlier mount of this name may have left the file, whose number may be another's by now.
        let pid_name = format!("mount-{name}");
        let _ = fs::remove_file(self.scratch.process_file(&pid_name, "pid"));
        // An early write-back would hide a missing sync.
        let data = self.scratch.data();
        let point = self.scratch.path(name);
        self.plumeria("mount", &[&data, &point, &"--detach", &"-onoidlesync"])?;
        let daemon = self.process(&pid_name)?;
        self.children.adopt(daemon);
        let newest = self.sessions(UNEXPIRED)?.pop_last();
        let session = newest.ok_or_else(|| self.blame.because("a new mount has no session"))?;
        self.mounts.insert(name, Mount { daemon, session, was_frozen: false });
        // Until the kernel has the root's attributes, another mount's change of the root can make a call fail
        // (`docs/reference/known-issues.md`). The workload must not be blamed for that.
        let mut stat = helpers::command("stat")?;
        self.run("the first call on a mount", stat.arg(self.scratch.path(name)), self.timeout())
    }

    pub(crate) fn sync(&mut self, name: &str) -> Step {
        self.plumeria("sync", &[&self.scratch.path(name)])
    }

    /// Kills every process outside the cluster and the trees of `spared`.
    pub(crate) fn kill_commands(&mut self, spared: &[u32]) -> Step {
        let daemons = self.mounts.values().map(|mount| mount.daemon);
        let others = self.disks.iter().chain(spared).copied();
        self.children.kill_all(&Vec::from_iter(daemons.chain(self.supervisor).chain(others)))
    }

    /// Ends the commands, and unmounts the mounts that they have used.
    pub(crate) fn unmount_all(&mut self) -> Step {
        self.kill_commands(&[])?;
        while let Some((&name, &Mount { daemon, session, was_frozen })) =
            self.mounts.first_key_value()
        {
            self.has_lost_session |= !was_frozen && !self.sessions(UNEXPIRED)?.contains(&session);
            let point = self.scratch.path(name);
            scratch::detach_below(&point);
            let unmounted = match self.children.exit_of(daemon) {
                None => self.plumeria("umount", &[&point]),
                Some(status) => Err(self.blame.because(format!("a mount has ended ({status})"))),
            };
            self.children.wait_until(EXIT_GRACE, |children| children.exit_of(daemon).is_some())?;
            // A daemon exits by itself if its watchdog has cut it off, but a signal means a crash.
            if let Some(status) = self.children.exit_of(daemon).filter(|it| it.code().is_none()) {
                let log = self.scratch.process_file(&format!("mount-{name}"), "log");
                let reason = format!("a mount has crashed ({status}){}", children::quote(&log));
                return Err(self.blame.because(reason));
            }
            match unmounted {
                Err(stop)
                    if (was_frozen || self.has_lost_session) && stop.verdict == self.blame =>
                {
                    self.kill_mount(name, &[])?;
                }
                unmounted => unmounted?,
            }
            self.mounts.remove(name);
        }
        Ok(())
    }

    /// Stops a mount's daemon, if there is that mount.
    pub(crate) fn freeze(&mut self, name: &str) {
        if let Some(mount) = self.mounts.get_mut(name) {
            mount.was_frozen = true;
            self.children.signal(mount.daemon, Signal::STOP);
        }
    }

    /// The sessions of mounts that are in one of `states`.
    fn sessions(&mut self, states: &[&str]) -> Step<BTreeSet<u64>> {
        self.plumeria("sessions", &[&self.scratch.data(), &"--json"])?;
        let text = fs::read_to_string(self.scratch.path(LOG)).or_cannot("read the sessions")?;
        let report: Value = serde_json::from_str(text.lines().last().unwrap_or_default())
            .or_cannot("read the sessions")?;
        let rows = report["sessions"].as_array().into_iter().flatten();
        let wanted = rows
            .filter(|row| row["kind"] == "mount" && states.iter().any(|it| row["state"] == *it));
        Ok(wanted.filter_map(|row| row["session"].as_u64()).collect())
    }

    /// Freezes a mount until its lease has ended and another mount has taken every file.
    ///
    /// The walk alone would not wait for a mount that has only read, and that may hold an advisory lock.
    pub(crate) fn freeze_beyond_lease(&mut self, name: &str) -> Step {
        self.freeze(name);
        let before = self.sessions(WITHIN_LEASE)?;
        let started = Instant::now();
        // On a very slow machine, the lease may have ended before the first look.
        let mut has_ended = before.len() <= self.mounts.len();
        while !has_ended {
            if started.elapsed() >= self.timeout() {
                return Err(self.blame.because("the lease of the frozen mount has not ended"));
            }
            self.children.wait_until(SESSION_POLL_INTERVAL, |_| false)?;
            has_ended = !self.sessions(WITHIN_LEASE)?.is_superset(&before);
        }
        let mut walk = helpers::command("walk")?;
        walk.arg(self.scratch.path(SPARE));
        let limit = self.timeout().saturating_add(self.options.check_time_limit);
        self.run("taking the files of the frozen mount", &mut walk, limit)?;
        if let Some(mount) = self.mounts.get(name) {
            self.children.signal(mount.daemon, Signal::CONT);
        }
        Ok(())
    }

    /// Kills a mount, and all commands outside the trees of `spared`. They go before the dead mount does, because
    /// they could write into the directory beneath it.
    pub(crate) fn kill_mount(&mut self, name: &str, spared: &[u32]) -> Step {
        if let Some(mount) = self.mounts.remove(name) {
            self.children.signal(mount.daemon, Signal::KILL);
        }
        self.kill_commands(spared)?;
        scratch::detach(&self.scratch.path(name))
    }

    /// Kills a server, and waits until `plumeria dev` has started it again.
    pub(crate) fn kill_server(&mut self, server: &'static str) -> Step {
        self.check_servers()?;
        let old = self.process(server)?;
        launch::signal(old, Signal::KILL);
        let file = self.scratch.process_file(server, "pid");
        let is_replaced = |_: &mut Children| launch::read_pid(&file).is_some_and(|id| id != old);
        self.children.wait_until(self.timeout(), is_replaced)?;
        self.servers.insert(server, self.process(server)?);
        Ok(())
    }

    /// Kills everything, drops the servers' unsynced writes, and starts the cluster again.
    pub(crate) fn lose_power(&mut self, tearing: Option<&str>) -> Step {
        self.check_servers()?;
        self.children.kill_all(&std::mem::take(&mut self.disks))?;
        self.mounts.clear();
        [SPARE].iter().chain(&MOUNTS).try_for_each(|it| scratch::detach(&self.scratch.path(it)))?;
        disks::cut(self.scratch, self.children, tearing)?;
        self.start()
    }

    fn check_servers(&self) -> Step {
        let has_ended =
            |(name, id): &(&&str, &u32)| self.pid(name) != Some(**id) || !launch::is_alive(**id);
        let Some((name, _)) = self.servers.iter().find(has_ended) else { return Ok(()) };
        let log = self.scratch.process_file(name, "log");
        Err(self.blame.because(format!("{name} has ended by itself: see {}", log.display())))
    }

    /// Fails if Plumeria is not sound at the end of a round.
    pub(crate) fn verify(&mut self) -> Step {
        self.unmount_all()?;
        // On the live volume, `fsck` would wait to see whether a mount frees the deleted files.
        self.plumeria("fsck", &[&self.scratch.data(), &"--data", &"--snapshot"])?;
        self.check_servers()
    }
}
