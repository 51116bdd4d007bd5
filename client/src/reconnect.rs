//! Reconnects a mount that has lost its session, for example because it was cut off while another
//! mount needed its locks. The mount continues under a new session, with a new file system. A worker
//! does the same.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use fs::Fs;
use lockservice::{Locks as _, message::Kind};
use world::background;

use crate::{
    connect::{Connection, Connector},
    error::Error,
};

/// The pause between two reconnection attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The side of a mount that serves a file system to the kernel, real or simulated.
#[async_trait]
pub trait Frontend: Send + Sync {
    /// The file system that is being served.
    fn fs(&self) -> Arc<Fs>;

    /// Reopens the open files on `next`, invalidates the kernel's caches, and serves `next` from
    /// then on.
    ///
    /// # Errors
    /// [`fs::Error::Stale`] if an open file no longer exists, which ends reconnection. Other errors
    /// are retried with a new connection. After an error, `next` must have no unwritten changes.
    async fn switch_to(&self, next: Arc<Fs>) -> Result<(), fs::Error>;

    /// Stores the connection whose file system was just switched to, and returns the previous one,
    /// which the caller abandons.
    fn replace_connection(&self, next: Connection) -> Option<Connection>;

    /// Called after each attempt to connect, with the reason if the cluster has refused it.
    fn set_refusal(&self, _reason: Option<&str>) {}

    /// The pause before an attempt to reconnect, after `failures` attempts have failed.
    fn reconnect_delay(&self, failures: u32) -> Duration {
        if failures == 0 { Duration::ZERO } else { RETRY_INTERVAL }
    }
}

/// Reconnects `frontend` whenever its file system has lost its session.
///
/// Returns when the file system is closed or has failed for another reason. Every call then fails until
/// the user mounts again.
#[world::compile_once]
pub async fn keep_connected(connector: &Connector, frontend: &dyn Frontend) {
    let world = &connector.world;
    let role = if connector.config.session.kind == Kind::Worker { "worker" } else { "mount" };
    let mut failures = 0;
    while wait_until_replaceable(frontend).await {
        let delay = frontend.reconnect_delay(failures);
        if !delay.is_zero() {
            world.clock.sleep(delay).await;
        }
        failures = failures.saturating_add(1);
        let connected = if !connector.volume.is_main() && connector.is_volume_deleted().await {
            Err(Error::Refused("the volume was deleted".to_owned()))
        } else {
            connector.connect().await
        };
        frontend.set_refusal(connected.as_ref().err().and_then(refusal).as_deref());
        let next = match connected {
            Ok(next) => next,
            Err(error) => {
                background::failed(&crate::error::describe(&error));
                tracing::info!(?error, "{role} cannot reconnect yet; retrying");
                continue;
            }
        };
        if let Err(error) = frontend.switch_to(next.fs().clone()).await {
            // The new file system has no changes, so a failed close loses nothing.
            let _ = next.close(world, connector.config.timeout).await;
            if error == fs::Error::Stale {
                tracing::error!(
                    "mount cannot reconnect because an open file was deleted: unmount and mount \
                     again"
                );
                return;
            }
            background::failed(&error);
            tracing::warn!(%error, "mount cannot switch to its new session yet; retrying");
            continue;
        }
        background::succeeded();
        failures = 0;
        let session = next.clerk().session().0;
        tracing::warn!(session, "{role} reconnected to the cluster");
        if let Some(previous) = frontend.replace_connection(next) {
            previous.abandon();
        }
    }
}

/// Waits until the file system has stopped, and returns whether a new one may take over.
async fn wait_until_replaceable(frontend: &dyn Frontend) -> bool {
    let fs = frontend.fs();
    fs.wait_until_failed().await || fs.failure() == Some(fs::Error::Expired)
}

/// The reason, if the cluster was reached and has refused a session.
fn refusal(error: &Error) -> Option<String> {
    if let Error::Refused(reason) = error {
        return Some(reason.clone());
    }
    let cause: &lockservice::Error = std::error::Error::source(error)?.downcast_ref()?;
    match cause {
        // The error's own text would blame the versions.
        lockservice::Error::Protocol(reason) if cause.is_certificate_revoked() => {
            Some(reason.clone())
        }
        _ => None,
    }
}
