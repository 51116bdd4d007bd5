//! The attempts of one call, on several coordinators.
//!
//! A client cannot tell a slow leader from a frozen one. So the first attempt on a coordinator stays
//! open until the call's deadline, while the router asks the others.

use std::{
    future::{Ready, ready},
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    future::{Join, join},
    stream::FuturesUnordered,
};
use world::{Time, World};

use crate::protocol::error::Error;

/// The longest pause before a call is repeated on a coordinator that has not replied.
const MAX_REPEAT_PAUSE: Duration = Duration::from_secs(6);

/// Whether a call is repeated on a coordinator on which its first attempt is still open.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeats {
    /// Yes, in case that attempt was lost. The pauses grow, to leave a slow link to the first attempt.
    IfSilent,
    /// No, because the second attempt would end the stream that the first one returns.
    Never,
}

pub(super) enum Outcome<R> {
    /// The reply of this node.
    Reply(u64, R),
    /// No reply so far. The coordinator may have named the leader.
    Elsewhere(Option<u64>),
}

/// A coordinator whose first attempt is still open.
struct Silent {
    node: u64,
    since: Time,
    repeat_at: Time,
}

pub(super) struct Attempts<'a, F: Future> {
    world: &'a World,
    deadline: Time,
    repeats: Repeats,
    /// The first attempts that are open. Each returns its node with its result.
    first: FuturesUnordered<Join<Ready<u64>, F>>,
    silent: Vec<Silent>,
}

impl<'a, R, F: Future<Output = Result<R, Error>>> Attempts<'a, F> {
    pub(super) fn new(world: &'a World, deadline: Time, repeats: Repeats) -> Self {
        Self { world, deadline, repeats, first: FuturesUnordered::new(), silent: Vec::new() }
    }

    /// Calls `node` unless it is too early to repeat the call, and waits up to `until`. `call` gets the
    /// deadline of its attempt.
    pub(super) async fn ask(
        &mut self,
        node: u64,
        until: Time,
        call: impl FnOnce(Time) -> F,
    ) -> Result<Outcome<R>, Error> {
        let now = self.world.clock.now();
        let Some(silent) = self.silent.iter_mut().find(|it| it.node == node) else {
            self.silent.push(Silent { node, since: now, repeat_at: until });
            self.first.push(join(ready(node), call(self.deadline)));
            return self.wait(Some(node), until).await;
        };
        if self.repeats == Repeats::Never || now < silent.repeat_at {
            return Ok(Outcome::Elsewhere(None));
        }
        let pause = (now.since(silent.since) / 2).min(self.deadline.since(until) / 4);
        silent.repeat_at = until + pause.min(MAX_REPEAT_PAUSE);
        let repeated = call(until);
        tokio::select! {
            biased;
            outcome = self.wait(Some(node), until) => outcome,
            result = repeated => outcome(node, result),
        }
    }

    /// Waits up to `until` for the reply to a first attempt, or for the end of the one on `node`.
    pub(super) async fn wait(
        &mut self,
        node: Option<u64>,
        until: Time,
    ) -> Result<Outcome<R>, Error> {
        let until = until.min(self.deadline);
        while let Ok(Some((from, result))) = self.world.until(until, self.first.next()).await {
            self.silent.retain(|it| it.node != from);
            let outcome = outcome(from, result)?;
            if node == Some(from) || matches!(outcome, Outcome::Reply(..)) {
                return Ok(outcome);
            }
        }
        self.world.clock.sleep_until(until).await;
        Ok(Outcome::Elsewhere(None))
    }
}

fn outcome<R>(node: u64, result: Result<R, Error>) -> Result<Outcome<R>, Error> {
    match result {
        Ok(reply) => Ok(Outcome::Reply(node, reply)),
        Err(Error::NotLeader { leader }) => Ok(Outcome::Elsewhere(leader)),
        Err(Error::Unreachable) => Ok(Outcome::Elsewhere(None)),
        Err(error) => Err(error),
    }
}
