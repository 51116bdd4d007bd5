//! A planned stop: the server hands its chains over to the other members, so that they need not wait
//! for its lease to end.

use std::time::Duration;

use world::{Task, Time, World};

use super::{context::Context, lease::UNREGISTERED};
use crate::{
    ids::{Incarnation, ServerId},
    protocol::link::{LinkError, MapLink, Notice, Verdict},
};

/// Timeout of one notice. A stop must not take long if the coordinators are down.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a pending notice is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(25);
/// How long the map may take to remove a server that has stopped.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);

/// See [`super::Server::hand_over`]. `tasks` are the server's background tasks.
pub(super) async fn hand_over(
    context: &Context,
    link: &dyn MapLink,
    tasks: &[Task],
    timeout: Duration,
) -> bool {
    let incarnation = context.lease.incarnation();
    let sender = (context.server, incarnation);
    let deadline = context.world.clock.now() + timeout;
    if incarnation == UNREGISTERED
        || !send_notice(&context.world, link, sender, Notice::Stopping, deadline).await
    {
        return false;
    }
    context.stop_serving("the server handed over its chains");
    for task in tasks {
        task.abort();
    }
    // The server may have registered again in the meantime.
    report_exit(&context.world, link, (context.server, context.lease.incarnation())).await
}

/// Tells the map that an incarnation will never serve again, so that its chains continue at once.
/// Returns whether the map has removed the server from them.
///
/// The caller must have proof, such as the exit of the process. A timeout or a refused connection is
/// no proof: the server may still serve reads under its lease.
pub async fn report_exit(
    world: &World,
    link: &dyn MapLink,
    incarnation: (ServerId, Incarnation),
) -> bool {
    let deadline = world.clock.now() + REMOVAL_TIMEOUT;
    send_notice(world, link, incarnation, Notice::Stopped, deadline).await
}

/// Repeats a notice until the map decides. Returns whether it was accepted.
async fn send_notice(
    world: &World,
    link: &dyn MapLink,
    sender: (ServerId, Incarnation),
    notice: Notice,
    deadline: Time,
) -> bool {
    loop {
        match link.notify(sender, notice, world.clock.now() + NOTICE_TIMEOUT).await {
            Ok(Verdict::Accepted) => return true,
            Err(LinkError::Expired(_)) => return notice == Notice::Stopped,
            Ok(Verdict::Pending) if world.clock.now() < deadline => {}
            Ok(_) | Err(_) => return false,
        }
        world.clock.sleep(REPEAT_INTERVAL).await;
    }
}
