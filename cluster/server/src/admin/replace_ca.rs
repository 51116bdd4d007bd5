//! Replaces the CA of a running cluster, and waits for the machines to switch.

use std::time::Duration;

use client::{
    config::Client,
    failure::{Failure, Outcome},
    tls::renewal,
};
use nodes::NodeRecord;
use wire::{ClusterId, pki::Authority, tls::Mode};
use world::World;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time in which a coordinator reads a new record, and a machine renews its certificate.
const SWITCH_TIME: Duration = Duration::from_secs(4);

/// Makes `new` the cluster's CA. Without `new`, generates a CA, unless a replacement is unfinished.
pub async fn start(
    world: &World,
    client: &Client,
    new: Option<Authority>,
    timeout: Duration,
) -> Outcome {
    if client.tls.as_ref().is_none_or(|tls| tls.mode == Mode::Accept) {
        return Err(Failure::usage(
            "the key of a CA is sent only over TLS: finish the move to TLS first",
        ));
    }
    let current = super::current_client(world, client, timeout).await?;
    let (catalog, cluster) = (super::catalog(world, client, timeout)?, ClusterId(client.cluster));
    let new = match new {
        Some(new) => new,
        None if catalog.ca_replacement().await?.is_some() => return Ok(()),
        None => Authority::create(cluster, world.clock.wall()).map_err(nodes::Error::from)?,
    };
    let addresses: Vec<_> = current.coordinators.into_iter().map(|peer| peer.address).collect();
    Ok(nodes::start_ca_replacement(world, &catalog, (cluster, &addresses), &new, timeout).await?)
}

/// Waits while machines switch, and then retires the previous CA. With `force`, waits only for the
/// coordinators. Returns the machines that prevent the retirement, which `progress` also receives.
pub async fn finish(
    world: &World,
    client: &Client,
    force: bool,
    timeout: Duration,
    mut progress: impl FnMut(&[NodeRecord]),
) -> Outcome<Vec<NodeRecord>> {
    let catalog = super::catalog(world, client, timeout)?;
    // A machine polls five times in each lease. It needs one poll to learn of a change, and one to
    // report that it has followed.
    let poll_interval = client.lease / 5;
    let switch_timeout = SWITCH_TIME + 3 * poll_interval;
    let (started, mut count) = (world.clock.now(), usize::MAX);
    let mut changed_at = started;
    let waiting = loop {
        let waiting = catalog.finish_ca_replacement(force).await?;
        let now = world.clock.now();
        if std::mem::replace(&mut count, waiting.len()) != waiting.len() {
            changed_at = now;
            progress(&waiting);
        }
        if waiting.is_empty() || now >= (changed_at + switch_timeout).min(started + timeout) {
            break waiting;
        }
        world.clock.sleep(CHECK_INTERVAL).await;
    };
    if waiting.is_empty() {
        world.clock.sleep(SWITCH_TIME / 2 + poll_interval).await;
    }
    renewal::agent()?.refresh(false, world.clock.now() + timeout).await?;
    Ok(waiting)
}
