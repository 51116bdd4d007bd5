//! The connection of a worker that has its own session. It reconnects as a mount does.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use client::{
    Connection, Connector, Frontend,
    failure::{Failure, Kind, Outcome},
    remote::Access,
};
use fs::Fs;
use futures_util::FutureExt as _;
use lockservice::Registry;
use parking_lot::Mutex;
use runtime::session::ClientIdentity;
use tokio::sync::watch;
use world::{Task, World, background};

use crate::workers;

/// How long a session that a revert or a deletion has stopped may take to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A worker that stops has synced every result, so it need not wait out an outage. Its supervisor would
/// kill it a little later.
const MAX_WRITE_BACK_TIME: Duration = Duration::from_secs(15);
/// The pause before the first attempt to reconnect. A repair that has ended the worker's session
/// needs that time to lock the volume.
const MIN_RECONNECT_DELAY: Duration = Duration::from_secs(2);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(8);

/// A worker's connection, and its background tasks.
pub(super) struct OwnConnection {
    world: World,
    /// The limit for closing.
    timeout: Duration,
    state: Arc<State>,
    tasks: [Task; 2],
}

struct State {
    /// The file system and the registry of the latest connection.
    current: Mutex<(Arc<Fs>, Registry)>,
    /// `None` once closed.
    connection: Mutex<Option<Connection>>,
    /// Why the worker cannot get a new session.
    failure: watch::Sender<Option<String>>,
}

impl OwnConnection {
    pub(super) async fn open(
        world: &World,
        access: &Access,
        identity: ClientIdentity,
        timeout: Duration,
    ) -> Outcome<Self> {
        let connector_of = async |identity: ClientIdentity| {
            let connector = identity.connector(world, access, false, timeout).await?;
            Outcome::Ok(connector.with_outage_policy(Some(workers::outage_policy())))
        };
        // While this worker is cut off, another process may start under its number. A reconnection
        // must not end that one's session.
        let reconnector = connector_of(identity.clone().into_successor()).await?;
        let connector = connector_of(identity).await?;
        let connection = connector.connect().await?;
        let state = Arc::new(State {
            current: Mutex::new(handles(&connection)),
            connection: Mutex::new(Some(connection)),
            failure: watch::Sender::new(None),
        });
        let tasks = [
            background::spawn(world, "reconnect", Arc::clone(&state).reconnect(reconnector)),
            background::spawn(world, "snapshot schedule", client::run_schedule(connector)),
        ];
        Ok(Self { world: world.clone(), timeout, state, tasks })
    }

    /// A function that returns the file system and the registry of the latest session.
    pub(super) fn session_reader(&self) -> impl Fn() -> (Arc<Fs>, Registry) + Send + Sync + use<> {
        let state = Arc::clone(&self.state);
        move || state.current.lock().clone()
    }

    /// Waits until the cluster refuses a new session, or the file system has failed for good.
    pub(super) async fn failed(&self) -> Failure {
        let mut failure = self.state.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        let reason = reason.unwrap_or_default();
        Failure::new(Kind::Unreachable, format!("the worker cannot reconnect: {reason}"))
    }

    /// Writes everything back and ends the session.
    pub(super) async fn close(self) -> Outcome {
        self.tasks.iter().for_each(Task::abort);
        let Some(connection) = self.state.connection.lock().take() else { return Ok(()) };
        let (world, timeout) = (&self.world, self.timeout);
        if connection.fs().wait_until_failed().now_or_never().is_none() {
            connection.fs().stop_waiting();
            let give_up_at = world.clock.now() + MAX_WRITE_BACK_TIME;
            return match connection.close(world, timeout.min(MAX_WRITE_BACK_TIME)).await {
                Err(error) if world.clock.now() >= give_up_at => {
                    tracing::warn!(%error, "the cluster will recover the worker's session");
                    Ok(())
                }
                closed => Ok(closed?),
            };
        }
        connection.wait_until_failed(world, CLOSE_TIMEOUT).await;
        connection.abandon();
        Ok(())
    }
}

fn handles(connection: &Connection) -> (Arc<Fs>, Registry) {
    (Arc::clone(connection.fs()), connection.clerk().registry())
}

impl State {
    async fn reconnect(self: Arc<Self>, connector: Connector) {
        client::keep_connected(&connector, &*self).await;
        let error = self.fs().failure().unwrap_or(fs::Error::Closed);
        self.failure.send_replace(Some(error.to_string()));
    }
}

#[async_trait]
impl Frontend for State {
    fn fs(&self) -> Arc<Fs> {
        Arc::clone(&self.current.lock().0)
    }

    async fn switch_to(&self, _next: Arc<Fs>) -> Result<(), fs::Error> {
        Ok(())
    }

    fn replace_connection(&self, next: Connection) -> Option<Connection> {
        *self.current.lock() = handles(&next);
        self.connection.lock().replace(next)
    }

    fn reconnect_delay(&self, failures: u32) -> Duration {
        MIN_RECONNECT_DELAY.saturating_mul(failures.saturating_add(1)).min(MAX_RECONNECT_DELAY)
    }

    fn set_refusal(&self, reason: Option<&str>) {
        if let Some(reason) = reason {
            self.failure.send_replace(Some(reason.to_owned()));
        }
    }
}
