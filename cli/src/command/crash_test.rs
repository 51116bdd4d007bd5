//! `plumeria crash-test`: tests a program, or Plumeria itself, against crashes of a scratch cluster.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use client::failure::{Failure, Kind, Outcome};
use console::{args::has_flag, exit};
use crash_test::{Commands, Event, Fault, Options, Point, Report, Round, Verdict};
use indicatif::ProgressBar;
use runtime::parent::exit_code;
use serde_json::{Value, json};
use world::World;
use world::shell::quoted;

use crate::{
    args::crash_test::{CrashTest, Helper},
    output::{self, Output},
};

const TIME_LIMIT: Duration = Duration::from_secs(30);
const CHECK_TIME_LIMIT: Duration = Duration::from_mins(10);
/// A frozen mount costs a round this time. A shorter lease could end because the machine is busy.
const LEASE: Duration = Duration::from_secs(6);
const MIN_LEASE: Duration = Duration::from_secs(2);

pub(crate) async fn run(
    world: &World,
    args: &CrashTest,
    timeout: Duration,
    output: Output,
) -> Outcome {
    if args.lease.is_some_and(|lease| lease < MIN_LEASE) {
        return Err(Failure::usage("--lease must be at least 2s"));
    }
    if [args.time_limit, args.check_time_limit].contains(&Some(Duration::ZERO)) {
        return Err(Failure::usage("a time limit must be above zero"));
    }
    if let Some(scratch) = &args.guard {
        return guard(args, &options(world, args, timeout), scratch, output);
    }
    // /tmp is often in memory, and too small.
    let variable = std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let parent = args.dir.clone().or(variable).unwrap_or_else(|| "/var/tmp".into());
    let arguments = |scratch: &Path| {
        let own = std::env::args_os().skip(1).filter(|word| word != "--");
        own.chain([OsString::from("--guard"), scratch.into()]).collect()
    };
    crash_test::supervise(world, &parent, arguments)
        .await?
        .map_or(Ok(()), |kind| Err(exit::reported(kind)))
}

pub(crate) fn helper(helper: &Helper) -> Outcome {
    let ran = crash_test::helpers::run(&helper.name, &helper.words);
    ran.map_err(|error| Failure::from_error(Kind::Failed, error))
}

fn options(world: &World, args: &CrashTest, timeout: Duration) -> Options {
    let commands = args.run.clone().zip(args.check.clone());
    Options {
        mounts: args.mounts.map_or(if commands.is_some() { 1 } else { 2 }, usize::from),
        commands: commands.map(|(run, check)| Commands { set_up: args.set_up.clone(), run, check }),
        rounds: args.rounds,
        faults: if args.fault.is_empty() { Fault::ALL.to_vec() } else { args.fault.clone() },
        after: args.after,
        // A short seed is easier to copy, and fits the numbers of every JSON reader.
        seed: args.seed.unwrap_or_else(|| world.rng().next_u64() % 1_000_000),
        time_limit: args.time_limit.unwrap_or(TIME_LIMIT),
        check_time_limit: args.check_time_limit.unwrap_or(CHECK_TIME_LIMIT),
        timeout,
        lease: args.lease.unwrap_or(LEASE),
        lying_disks: args.lying_disks,
    }
}

fn guard(args: &CrashTest, options: &Options, scratch: &Path, output: Output) -> Outcome {
    let total = options.rounds + 1;
    let subject = if options.commands.is_some() { "your workload" } else { "Plumeria" };
    let rounds = output::count(total, "round");
    output.heading(&format!("Testing {subject} in {rounds}, with seed {}", options.seed));
    let bar = match output.json {
        true => ProgressBar::hidden(),
        false => {
            output::progress_bar(total.into(), "{bar:20} {pos}/{len} rounds{prefix}: {wide_msg}")
        }
    };
    bar.enable_steady_tick(Duration::from_secs(1));
    let notify = |event: Event<'_>| match event {
        Event::Step(step) => bar.set_message(step),
        Event::Finished(round) => {
            bar.suspend(|| print_round(round, output));
            bar.inc(1);
            let left =
                bar.elapsed().as_secs() * u64::from(total - round.number) / u64::from(round.number);
            bar.set_prefix(format!(", about {} left", monitor::format::time_span(left)));
        }
    };
    let report = crash_test::run(options, scratch, &notify);
    bar.finish_and_clear();
    let Report { rounds, kept } = report?;
    let failed = rounds.last().filter(|round| round.verdict != Verdict::Passed);
    let verdict = failed.map_or(Verdict::Passed, |round| round.verdict);
    let repeat = failed.map(|round| repeat_command(args, options, round));
    let mount = kept.as_deref().map(|dir| {
        format!("plumeria dev {} {} --detach", quoted(&dir.join("data")), quoted(&dir.join("mnt")))
    });
    output.heading(conclusion(verdict, options.mounts));
    let kept_text = kept.as_deref().map(quoted);
    for (label, text) in [("kept:", &kept_text), ("mount:", &mount), ("repeat:", &repeat)] {
        text.iter().for_each(|text| output.line(&format!("{label:8}{text}")));
    }
    output.json(&json!({
        "seed": options.seed,
        "verdict": verdict.name(),
        "exit_code": verdict.kind().map_or(0, exit_code),
        "rounds": rounds.iter().map(round_json).collect::<Value>(),
        "kept": kept.as_deref().map(Path::to_string_lossy),
        "mount_command": mount,
        "repeat_command": repeat,
    }));
    verdict.kind().map_or(Ok(()), |kind| Err(exit::reported(kind)))
}

fn print_round(round: &Round, output: Output) {
    let fault = match round.crash {
        None => "no fault".to_owned(),
        Some(crash) => {
            let server = crash.server().map(|name| format!(" ({name})")).unwrap_or_default();
            let point = match (crash.after, round.lines_at_fault) {
                (Point::Line(line), Some(lines)) if lines < line.get() => {
                    format!("at the end, as line {line} has not come")
                }
                (Point::Line(line), _) => format!("after line {line}"),
                (Point::Exit, _) => "at the end".to_owned(),
            };
            format!("{}{server} {point}", crash.fault.name())
        }
    };
    let result = if round.verdict == Verdict::Passed { "passed" } else { "FAILED" };
    let lines = output::count(round.lines, "line");
    let limit = if round.hit_time_limit { ", stopped at the time limit" } else { "" };
    let time = output::seconds(round.time);
    output.line(&format!("round {}: {fault}: {result} ({lines}{limit}, {time})", round.number));
    if round.verdict != Verdict::Passed {
        output.line(&format!("  {}", round.reason));
    } else if round.crash.is_none() && round.lines == 0 {
        output::notice("note: the workload has printed no line, so every fault comes at its end");
    }
}

const fn conclusion(verdict: Verdict, mounts: usize) -> &'static str {
    match verdict {
        Verdict::Passed => "All rounds have passed.",
        Verdict::Failed => "The workload has not survived this fault.",
        Verdict::FailedWithoutFault if mounts > 1 => {
            "There was no fault yet, so a command is wrong, or the workload's locking."
        }
        Verdict::FailedWithoutFault => "There was no fault yet, so one of the commands is wrong.",
        Verdict::ToolFailed | Verdict::Interrupted => {
            "The test could not run, so it says nothing about the workload."
        }
        Verdict::PlumeriaFailed => {
            "Plumeria has failed. Please report this, with the kept directory."
        }
    }
}

/// The command that plays only `round`, after the round without a fault.
fn repeat_command(args: &CrashTest, options: &Options, round: &Round) -> String {
    let text = |text: &Option<String>| text.as_ref().map(|it| quoted(Path::new(it)));
    let time = |time: Option<Duration>| {
        time.map(|it| humantime::format_duration(it).to_string().replace(' ', ""))
    };
    let words = Vec::from_iter(std::env::args_os());
    let flags = [
        ("seed", Some(options.seed.to_string())),
        ("rounds", Some(u8::from(round.crash.is_some()).to_string())),
        ("fault", round.crash.map(|it| it.fault.name().to_owned())),
        ("after", round.crash.map(|it| it.after.to_string())),
        ("mounts", args.mounts.map(|it| it.to_string())),
        ("time-limit", time(args.time_limit)),
        ("check-time-limit", time(args.check_time_limit)),
        ("lease", time(args.lease)),
        ("timeout", time(has_flag(&words, "--timeout").then_some(options.timeout))),
        ("dir", args.dir.as_deref().and_then(|dir| dir.canonicalize().ok()).as_deref().map(quoted)),
        ("set-up", text(&args.set_up)),
        ("run", text(&args.run)),
        ("check", text(&args.check)),
    ];
    let flags = flags.into_iter().filter_map(|(name, value)| Some(format!(" --{name} {}", value?)));
    let lying = args.lying_disks.then(|| " --lying-disks".to_owned());
    ["plumeria crash-test".to_owned()].into_iter().chain(flags).chain(lying).collect()
}

fn round_json(round: &Round) -> Value {
    json!({
        "number": round.number,
        "fault": round.crash.map(|it| it.fault.name()),
        "after": round.crash.map(|it| match it.after {
            Point::Line(line) => json!(line),
            Point::Exit => json!("exit"),
        }),
        "server": round.crash.and_then(|it| it.server()),
        "lines_at_fault": round.lines_at_fault,
        "lines": round.lines,
        "hit_time_limit": round.hit_time_limit,
        "seconds": round.time.as_secs_f64(),
        "command_seconds": round.command_time.as_secs_f64(),
        "verdict": round.verdict.name(),
        "reason": (round.verdict != Verdict::Passed).then_some(&round.reason),
    })
}
