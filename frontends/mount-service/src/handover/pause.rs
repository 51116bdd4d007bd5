//! Brings a mount to the point at which its state can be saved.
//!
//! A running call may wait for another mount that waits for this one, or for a request that is no
//! longer read. So each attempt has a time limit, after which the mount serves again.

use std::{os::fd::BorrowedFd, time::Duration};

use client::{
    Handover, Outgoing,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use mount::{Mount, Suspension, handover::Pause};
use world::{Time, World};

/// The limit on the first attempt, which doubles up to the second value.
const FIRST_ATTEMPT: Duration = Duration::from_millis(150);
const LONGEST_ATTEMPT: Duration = Duration::from_secs(1);

/// A mount whose calls wait. Dropping this before the switch resumes them.
pub(super) struct Paused<'a> {
    pub(super) handover: Handover,
    pub(super) pause: Pause<'a>,
    pub(super) device: BorrowedFd<'a>,
    pub(super) state: Vec<u8>,
    /// When calls began to wait.
    pub(super) since: Time,
    /// The longest pause of the attempts that were given up.
    pub(super) longest_earlier: Duration,
    _lifetimes: Suspension<'a>,
}

/// Makes attempts until `deadline`.
pub(super) async fn pause<'a>(
    world: &World,
    mount: &'a Mount,
    outgoing: &Outgoing,
    deadline: Time,
) -> Outcome<Paused<'a>> {
    let (clock, mut limit, mut longest_earlier) = (&world.clock, FIRST_ATTEMPT, Duration::ZERO);
    let cannot_write = || "cannot write the changes back".to_owned();
    let lifetimes = mount.end_long_lifetimes(deadline).await;
    let _lifetimes = lifetimes.or_fail(Kind::Failed, || "cannot expire the cached names".into())?;
    loop {
        let mut handover = outgoing.begin();
        let prepared = world.until(deadline, handover.prepare()).await;
        prepared.or_fail(Kind::Failed, cannot_write)?.or_fail(Kind::Failed, cannot_write)?;

        let (mut pause, mut since) = (mount.begin_pause(), Time::NEVER);
        let mut unfinished = "the revocations of locks";
        let attempt = async {
            handover.pause_revocations().await;
            (since, unfinished) = (clock.now(), "the running calls");
            let finished = pause.finish_requests().await;
            finished.or_fail(Kind::Failed, || "the mount is detached or covered".into())?;
            unfinished = "the last writes";
            let fs = handover.freeze().await.or_fail(Kind::Failed, cannot_write)?;
            unfinished = "the invalidations of the kernel's cache";
            Outcome::Ok(pause.save(&fs).await)
        };
        if let Ok(saved) = world.until(clock.now() + limit, attempt).await {
            let (device, state) = saved?;
            return Ok(Paused {
                handover,
                pause,
                device,
                state,
                since,
                longest_earlier,
                _lifetimes,
            });
        }
        drop((handover, pause));
        longest_earlier = longest_earlier.max(clock.now().since(since));
        tracing::info!(?limit, "{unfinished} did not finish in time; serving again before a retry");
        if clock.now() + limit >= deadline {
            let reason = format!("{unfinished} did not finish within {limit:?}; try again later");
            return Err(Failure::new(Kind::Failed, reason));
        }
        clock.sleep(limit).await;
        limit = (limit * 2).min(LONGEST_ATTEMPT);
    }
}
