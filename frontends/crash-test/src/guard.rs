//! The two processes of a test. Whichever of them outlives the other cleans up.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use runtime::{descendants, launch, parent::exit_code, signals::Shutdown};
use world::World;

use crate::{
    children::Children,
    options::Options,
    plan::{Crash, Length},
    round::{Player, Round},
    scratch::Scratch,
    verdict::Verdict,
};

/// How often the user's process looks whether the guard has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The progress of a test.
pub enum Event<'a> {
    Step(&'static str),
    Finished(&'a Round),
}

pub struct Report {
    /// Only the last one can have failed.
    pub rounds: Vec<Round>,
    /// The directory of a failed round.
    pub kept: Option<PathBuf>,
}

/// The user's process. Makes a scratch directory in `parent`, and runs the guard with the `arguments` for it.
/// Returns the kind of failure that the guard has reported.
pub async fn supervise(
    world: &World,
    parent: &Path,
    arguments: impl FnOnce(&Path) -> Vec<OsString>,
) -> Outcome<Option<Kind>> {
    let mut shutdown = Shutdown::listen()?;
    descendants::adopt_orphans().or_fail(Kind::Unreachable, || "cannot watch processes".into())?;
    // A shell that has become this process may have left it children.
    let inherited = descendants::list(&[]);
    let cannot =
        || format!("cannot create a directory in {}: choose another with --dir", parent.display());
    let scratch = Scratch::create(parent, world.rng().next_u64() as u32)
        .or_fail(Kind::Unreachable, cannot)?;
    let exit = async {
        let mut guard =
            launch::own_command()?.args(arguments(&scratch.0)).stdin(Stdio::piped()).spawn()?;
        loop {
            if let Some(status) = guard.try_wait()? {
                return io::Result::Ok(status);
            }
            tokio::select! {
                biased;
                () = shutdown.requested() => drop(guard.stdin.take()),
                () = world.clock.sleep(POLL_INTERVAL) => {}
            }
        }
    };
    let cause = match exit.await {
        Ok(status) if status.success() => return Ok(None),
        Ok(status) => {
            let kinds =
                [Kind::Failed, Kind::Usage, Kind::Unreachable, Kind::Damage, Kind::Interrupted];
            match kinds.into_iter().find(|kind| status.code() == Some(exit_code(*kind).into())) {
                Some(kind) => return Ok(Some(kind)),
                None => format!("the test's process has ended ({status})"),
            }
        }
        Err(error) => format!("cannot run the test's process: {error}"),
    };
    let cleaned =
        scratch.shut_down(&mut Children::default(), &inherited).and_then(|()| scratch.remove());
    let rest = cleaned.err().map(|stop| format!("; {}", stop.reason)).unwrap_or_default();
    Err(Failure::new(Kind::Unreachable, cause + &rest))
}

/// The guard. Plays rounds in the directory from [`supervise`] until one fails, or standard input ends.
pub fn run(options: &Options, dir: &Path, notify: &dyn Fn(Event<'_>)) -> Outcome<Report> {
    // Signals to the user's process group must leave this process to clean up.
    let _ = rustix::process::setsid();
    descendants::adopt_orphans().or_fail(Kind::Unreachable, || "cannot watch processes".into())?;
    let scratch = Scratch(dir.to_owned());
    let mut rounds: Vec<Round> = Vec::new();
    for index in 0..=options.rounds {
        let length = rounds.first().map(Round::length);
        let choose = |length| {
            Crash::choose(
                options.seed,
                u64::from(index) - 1,
                &options.faults,
                options.after,
                length,
            )
        };
        let mut round = Round::new(index + 1, length.map(choose));
        let started = Instant::now();
        let player = Player {
            options,
            scratch: &scratch,
            must_end: matches!(length, Some(Length::Lines(_))),
            announce: &|step| notify(Event::Step(step)),
            round: &mut round,
        };
        let mut children = Children::default();
        let played = player.play(&mut children);
        let shut_down = scratch.shut_down(&mut children, &[]);
        if let Err(stop) = played.and(shut_down).and_then(|()| scratch.clear()) {
            round.verdict = stop.verdict;
            round.reason = stop.reason;
        }
        round.time = started.elapsed();
        let verdict = round.verdict;
        if verdict == Verdict::Interrupted {
            let left = scratch.remove().err().map(|stop| format!("; {}", stop.reason));
            return Err(Failure::new(Kind::Interrupted, round.reason + &left.unwrap_or_default()));
        }
        notify(Event::Finished(&round));
        rounds.push(round);
        // The data of a test that could not run says nothing, and may fill the disk.
        match verdict {
            Verdict::Passed => {}
            Verdict::ToolFailed => break,
            _ => return Ok(Report { rounds, kept: Some(scratch.0) }),
        }
    }
    let kept = scratch.remove().is_err().then_some(scratch.0);
    Ok(Report { rounds, kept })
}
