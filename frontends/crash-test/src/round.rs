//! One round: set-up, workload, fault, recovery, check and `fsck`.

use std::{
    fs::File,
    process::Command,
    time::{Duration, Instant},
};

use crate::{
    children::{self, Children},
    cluster::Cluster,
    disks, helpers,
    options::Options,
    plan::{Crash, Fault, Length, Point},
    scratch::{MOUNTS, Scratch},
    verdict::{OrToolFailure as _, Step, Stop, Verdict},
    workloads::{Reached, Workloads},
};

/// With less free space, the block servers refuse writes, so no failure can be trusted.
const MIN_FREE_BYTES: u64 = 512 << 20;
const LOST_SESSION: &str =
    "a mount has lost its session without a fault: on an overloaded machine, raise --lease";

/// What has happened in a round.
pub struct Round {
    /// From 1.
    pub number: u32,
    /// `None` in the first round.
    pub crash: Option<Crash>,
    /// How many lines had come at the fault. `None` if the round has ended earlier.
    pub lines_at_fault: Option<u64>,
    pub lines: u64,
    /// The workload was still running at the time limit.
    pub hit_time_limit: bool,
    pub time: Duration,
    /// The part of `time` that the user's commands have taken.
    pub command_time: Duration,
    pub verdict: Verdict,
    /// Empty if the round has passed.
    pub reason: String,
}

impl Round {
    pub(crate) const fn new(number: u32, crash: Option<Crash>) -> Self {
        Self {
            number,
            crash,
            lines_at_fault: None,
            lines: 0,
            hit_time_limit: false,
            time: Duration::ZERO,
            command_time: Duration::ZERO,
            verdict: Verdict::Passed,
            reason: String::new(),
        }
    }

    pub(crate) const fn length(&self) -> Length {
        if self.hit_time_limit { Length::Endless } else { Length::Lines(self.lines) }
    }
}

/// Plays one round, and fills in its record.
pub(crate) struct Player<'a> {
    pub(crate) options: &'a Options,
    pub(crate) scratch: &'a Scratch,
    /// Whether the workload has ended by itself in the first round, and so must do so after a fault.
    pub(crate) must_end: bool,
    pub(crate) announce: &'a dyn Fn(&'static str),
    pub(crate) round: &'a mut Round,
}

impl Player<'_> {
    /// Leaves the cluster running.
    pub(crate) fn play(mut self, children: &mut Children) -> Step {
        (self.announce)("starting a cluster");
        let played =
            Cluster::create(self.scratch, children, self.options).and_then(|mut cluster| {
                let tested = self.test(&mut cluster);
                // A fault of Plumeria would explain a failure of the user's commands.
                if tested.as_ref().err().is_none_or(|stop| stop.verdict.blames_commands()) {
                    (self.announce)("running fsck");
                    cluster.verify()?;
                }
                tested.map_err(|stop| {
                    match cluster.has_lost_session && stop.verdict.blames_commands() {
                        true => {
                            Verdict::ToolFailed.because(format!("{LOST_SESSION}; {}", stop.reason))
                        }
                        false => stop,
                    }
                })
            });
        played.map_err(|stop| self.correct(stop))
    }

    fn correct(&self, stop: Stop) -> Stop {
        let is_full = self.scratch.free_bytes().is_some_and(|free| free < MIN_FREE_BYTES);
        if is_full && stop.verdict != Verdict::Interrupted {
            let remedy =
                "the disk of the scratch directory is nearly full: choose another with --dir";
            Verdict::ToolFailed.because(format!("{remedy}; {}", stop.reason))
        } else if self.options.commands.is_none() && stop.verdict.blames_commands() {
            Verdict::PlumeriaFailed.because(stop.reason)
        } else {
            stop
        }
    }

    fn test(&mut self, cluster: &mut Cluster<'_>) -> Step {
        let loses_power = self.round.crash.is_some_and(|it| it.fault == Fault::PowerLoss);
        if loses_power {
            cluster.install_faulty_disks()?;
        }
        MOUNTS.iter().take(self.options.mounts).try_for_each(|name| cluster.mount(name))?;
        cluster.blame = Verdict::PlumeriaFailed;
        self.set_up(cluster)?;
        if loses_power && self.options.lying_disks {
            disks::send(self.scratch, "lie")?;
        }
        let mut workloads = Workloads::new(children::create(&self.scratch.path("printed"))?);
        let worked = self.work(cluster, &mut workloads);
        let killed = workloads.kill(cluster.children, self.options.mounts);
        self.round.lines = workloads.lines;
        worked.and(killed)?;

        (self.announce)("running the check");
        cluster.unmount_all()?;
        cluster.mount(MOUNTS[0])?;
        let mut check =
            self.command(self.options.commands.as_ref().map(|it| &*it.check), "check", 0)?;
        check.stdin(File::open(self.scratch.path("printed")).or_cannot("read the printed lines")?);
        let checked = self.run(cluster, &mut check, "check.log")?;
        let cut = if self.round.hit_time_limit {
            "--time-limit has cut the workload short, and "
        } else {
            ""
        };
        checked.map_err(|failure| workloads.blame.because(format!("{cut}the check {failure}")))
    }

    fn set_up(&mut self, cluster: &mut Cluster<'_>) -> Step {
        let Some(script) = self.options.commands.as_ref().and_then(|it| it.set_up.as_deref())
        else {
            return Ok(());
        };
        (self.announce)("setting up");
        let ran = self.run(cluster, &mut self.in_mount(0, &shell(script))?, "set-up.log")?;
        ran.map_err(|it| Verdict::FailedWithoutFault.because(format!("the set-up command {it}")))?;
        cluster.kill_commands(&[])?;
        cluster.sync(MOUNTS[0])
    }

    fn work(&mut self, cluster: &mut Cluster<'_>, workloads: &mut Workloads) -> Step {
        (self.announce)("running the workload");
        let script = self.options.commands.as_ref().map(|it| &*it.run);
        for (index, log) in
            ["workload.log", "workload2.log"].iter().take(self.options.mounts).enumerate()
        {
            let command = self.command(script, "workload", index)?;
            workloads.start(cluster.children, command, self.scratch.path(log))?;
        }
        let mut limit = self.options.time_limit;
        if let Some(crash) = self.round.crash {
            let waited = self.follow(cluster, workloads, crash.after, limit)?;
            self.round.lines_at_fault = Some(workloads.lines);
            workloads.blame = Verdict::Failed;
            self.inject(crash, cluster, workloads)?;
            limit = match self.must_end {
                true => limit.saturating_add(self.options.lease),
                false => limit.saturating_sub(waited),
            };
            (self.announce)("running the workload");
        }
        self.follow(cluster, workloads, Point::Exit, limit)?;
        if self.must_end && self.round.hit_time_limit {
            let reason = "the workload has not ended after the fault: it hangs, or needs a higher --time-limit";
            return Err(Verdict::Failed.because(reason));
        }
        Ok(())
    }

    /// Lets the workloads run until `point`. Returns the time that they took.
    fn follow(
        &mut self,
        cluster: &mut Cluster<'_>,
        workloads: &mut Workloads,
        point: Point,
        limit: Duration,
    ) -> Step<Duration> {
        let started = Instant::now();
        let reached = workloads.run_until(cluster.children, point, limit);
        self.round.command_time += started.elapsed();
        self.round.hit_time_limit = reached? == Reached::TimeLimit;
        Ok(started.elapsed())
    }

    /// A mount that is to die is frozen first. Otherwise it would see its workload's files being closed,
    /// and might save them.
    fn inject(&self, crash: Crash, cluster: &mut Cluster<'_>, workloads: &mut Workloads) -> Step {
        let [first, second] = MOUNTS;
        match crash.fault {
            Fault::KillMount => {
                cluster.freeze(first);
                workloads.kill(cluster.children, 1)?;
                cluster.kill_mount(first, &workloads.survivors())
            }
            Fault::FreezeMount => {
                workloads.excuse_first();
                (self.announce)("waiting for the frozen mount's lease");
                cluster.freeze_beyond_lease(first)
            }
            Fault::KillServer => {
                crash.server().into_iter().try_for_each(|it| cluster.kill_server(it))
            }
            Fault::PowerLoss => {
                cluster.freeze(first);
                cluster.freeze(second);
                workloads.kill(cluster.children, MOUNTS.len())?;
                (self.announce)("recovering");
                // On torn disks that lie, the servers would fail before the check could.
                let tearing = crash.tearing().filter(|_| !self.options.lying_disks);
                cluster.lose_power(tearing.as_deref())
            }
        }
    }

    fn run(
        &mut self,
        cluster: &mut Cluster<'_>,
        command: &mut Command,
        log: &str,
    ) -> Step<Result<(), String>> {
        let started = Instant::now();
        let ran =
            cluster.children.run(command, &self.scratch.path(log), self.options.check_time_limit);
        self.round.command_time += started.elapsed();
        ran
    }

    /// The user's `script`, or else the helper `built_in`.
    fn command(&self, script: Option<&str>, built_in: &str, mount: usize) -> Step<Command> {
        let program = match script {
            Some(script) => shell(script),
            None => helpers::command(built_in)?,
        };
        self.in_mount(mount, &program)
    }

    /// Runs `program` in the root of a mount.
    fn in_mount(&self, mount: usize, program: &Command) -> Step<Command> {
        let mut command = helpers::command("enter")?;
        command
            .arg(self.scratch.path(MOUNTS[mount]))
            .arg(program.get_program())
            .args(program.get_args());
        command.env("PLUMERIA_CLUSTER", self.scratch.data());
        command.env(helpers::MOUNT_ENV, (mount + 1).to_string());
        Ok(command)
    }
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.arg("-c").arg(script);
    command
}
