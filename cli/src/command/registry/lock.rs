//! `plumeria registry lock`: runs a program while it holds the registry's mutex at a node.

use std::{io::IsTerminal as _, time::Duration};

use client::failure::{Kind, OrFail as _, Outcome};
use lockservice::{
    Clerk, Error, Locks as _,
    registry::{ChangeKind, Revision, Scope, Watch, recipes::Mutex},
};
use runtime::{launch::own_command, signals::Shutdown};
use rustix::process::{Signal, getpid};
use tokio::signal::unix::{SignalKind, signal};
use world::{Time, World};

use super::{
    path,
    process_tree::{self, Tree},
    to_failure,
};
use crate::{args::RegistryLock, output};

/// `EX_TEMPFAIL`, which few programs use themselves.
const NOT_FREE: i32 = 75;
const INTERRUPTED: i32 = 130;
/// The program gets this share of a lease between SIGTERM and SIGKILL.
const GRACE_DIVISOR: u32 = 8;
/// A session can end early, and a timer does not count a suspension of the machine.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(
    world: &World,
    clerk: &Clerk,
    request: &RegistryLock,
    timeout: Duration,
) -> Outcome {
    let mut shutdown = Shutdown::listen()?;
    let locked = tokio::select! {
        biased;
        () = shutdown.requested() => Ok(Err(INTERRUPTED)),
        locked = lock(world, clerk, request) => locked,
        () = lease_ends(world, clerk, Duration::ZERO) => Err(to_failure(Error::Unreachable)),
    };
    let code = match locked {
        Ok(Ok(held)) => hold(world, clerk, request, held, shutdown).await,
        Ok(Err(code)) => Ok(code),
        Err(failure) => Err(failure),
    };
    // This gives the lock away. If it fails, the end of the lease does.
    let deadline = (world.clock.now() + timeout).min(clerk.valid_until());
    let _ = world.until(deadline, clerk.close()).await;
    match code? {
        0 => Ok(()),
        code => std::process::exit(code),
    }
}

/// Returns the fencing number and a watch on the holder's node, or else an exit code.
async fn lock(
    world: &World,
    clerk: &Clerk,
    request: &RegistryLock,
) -> Outcome<Result<(Revision, Watch), i32>> {
    let (registry, node) = (clerk.registry(), path(&request.at.node)?);
    let deadline = request.wait.map_or(Time::NEVER, |wait| world.clock.now() + wait);
    let entry = match Mutex::new(&registry, node.clone()).lock(deadline).await {
        Err(Error::Deadline) => {
            output::notice(&format!(
                "error: another session holds the lock {node}; the program was not run"
            ));
            return Ok(Err(NOT_FREE));
        }
        entry => entry.map_err(to_failure)?,
    };
    let watch = registry.watch(entry.path(), Scope::Node).await.map_err(to_failure)?;
    // Holders follow each other in the order in which their nodes were created.
    let stat = registry.exists(entry.path()).await.map_err(to_failure)?;
    Ok(Ok((stat.ok_or_else(|| super::missing(entry.path().as_str()))?.created, watch)))
}

/// Runs the program, and returns its exit code.
async fn hold(
    world: &World,
    clerk: &Clerk,
    request: &RegistryLock,
    (fence, watch): (Revision, Watch),
    mut shutdown: Shutdown,
) -> Outcome<i32> {
    let cannot = || "cannot start the program".to_owned();
    let mut interrupts = signal(SignalKind::interrupt()).or_fail(Kind::Failed, cannot)?;
    let mut command = own_command().or_fail(Kind::Failed, cannot)?;
    command
        .args(["lock-guard", &getpid().as_raw_nonzero().to_string(), "--"])
        .args(&request.program);
    let mut tree = Tree::start(command.env("PLUMERIA_FENCE", fence.0.to_string()))
        .or_fail(Kind::Failed, cannot)?;
    let grace = clerk.lease() / GRACE_DIVISOR;
    let deleted = async {
        while !matches!(watch.next(Time::NEVER).await, Ok(change) if change.happened == ChangeKind::Deleted)
        {
        }
    };
    let mut deleted = std::pin::pin!(deleted);
    let cause = loop {
        tokio::select! {
            biased;
            () = lease_ends(world, clerk, grace) => break "its lease could not be renewed",
            () = &mut deleted => break "its node was deleted",
            ended = tree.wait() => return Ok(ended.finish()),
            () = shutdown.requested() => {
                // A terminal has sent Ctrl-C to the program too, which may want to go on.
                let is_interrupt = futures_util::FutureExt::now_or_never(interrupts.recv()).is_some();
                if !(is_interrupt && std::io::stdin().is_terminal()) {
                    process_tree::signal_all(Signal::TERM);
                }
            }
        }
    };
    process_tree::signal_all(Signal::TERM);
    let deadline = (world.clock.now() + grace).min(clerk.valid_until());
    let _ = world.until(deadline, tree.wait()).await;
    process_tree::kill_all();
    // A failure would give way to a diagnosis of the cluster.
    let node = output::printable(&request.at.node);
    output::notice(&format!(
        "error: the lock {node} was lost, because {cause}; the program was ended"
    ));
    Ok(runtime::parent::exit_code(Kind::Unreachable).into())
}

/// Waits until less than `margin` is left of the lease.
async fn lease_ends(world: &World, clerk: &Clerk, margin: Duration) {
    loop {
        let left = clerk.valid_until().since(world.clock.now() + margin);
        if left.is_zero() {
            return;
        }
        world.clock.sleep(left.min(CHECK_INTERVAL)).await;
    }
}
