//! A block server's calls to the volume map, starting with its registration.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use world::{Address, Time, background};

use super::{context::Context, lease::UNREGISTERED, space::SpaceAdmission, stamps::Stamps};
use crate::{
    disk::Space,
    ids::{Incarnation, ServerId},
    protocol::link::{
        Answer, Call, LinkError, MapLink, Notice, Registration, RestartState, Verdict,
    },
    snapshot::Catalog,
};

/// Timeout of a request to the map.
pub(super) const MAP_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a failed request to the map is retried.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a server waits for its registration before it logs the reason.
pub(super) const WARN_AFTER: Duration = Duration::from_secs(5);

pub(super) fn unexpected_answer() -> LinkError {
    LinkError::Refused("a coordinator sent an unexpected reply type".to_owned())
}

pub(super) fn warn_unregistered(server: ServerId, reason: &str) {
    tracing::warn!(
        server = server.0,
        reason,
        "block server is waiting to register; check that the coordinators are up and that no \
         other block server runs with this number"
    );
}

/// Calls the map in the name of the server's current incarnation.
pub(super) struct MapSession {
    context: Arc<Context>,
    link: Arc<dyn MapLink>,
    stamps: Arc<Stamps>,
    space: Arc<SpaceAdmission>,
    /// The address that the map publishes for the server.
    address: Address,
}

impl MapSession {
    pub(super) fn new(
        context: &Arc<Context>,
        link: &Arc<dyn MapLink>,
        stamps: &Arc<Stamps>,
        space: &Arc<SpaceAdmission>,
        address: Address,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            link: Arc::clone(link),
            stamps: Arc::clone(stamps),
            space: Arc::clone(space),
            address,
        })
    }

    /// See [`Stamps::call`].
    pub(super) async fn call(
        &self,
        call: Call,
        deadline: Time,
    ) -> Result<(Answer, Option<Arc<Catalog>>), LinkError> {
        self.stamps.call(&*self.link, call, deadline).await
    }

    pub(super) async fn notify(
        &self,
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, LinkError> {
        self.link.notify(self.sender(), notice, deadline).await
    }

    /// Sends `notices` concurrently, and ignores the results.
    pub(super) fn notify_all(
        &self,
        notices: Vec<Notice>,
        deadline: Time,
    ) -> impl Future<Output = ()> + use<> {
        let link = Arc::clone(&self.link);
        let sender = self.sender();
        async move {
            join_all(notices.into_iter().map(|notice| link.notify(sender, notice, deadline))).await;
        }
    }

    /// Confirms all fences up to `version`.
    pub(super) async fn confirm_fences(
        &self,
        version: u64,
        deadline: Time,
    ) -> Result<(), LinkError> {
        let (server, incarnation) = self.sender();
        self.link.confirm_fences(server, incarnation, version, deadline).await
    }

    fn sender(&self) -> (ServerId, Incarnation) {
        (self.context.server, self.context.lease.incarnation())
    }

    /// Registers a newly started server. The server stays unregistered if the map is the wrong one.
    pub(super) async fn register_start(
        &self,
        restart_state: RestartState,
    ) -> Result<(), LinkError> {
        let incarnation = self.register(restart_state).await?;
        self.context.lease.set_incarnation(incarnation.unwrap_or(UNREGISTERED));
        Ok(())
    }

    /// Registers, retrying until the map answers. Returns `None` if the map is the wrong one.
    pub(super) async fn register(
        &self,
        restart_state: RestartState,
    ) -> Result<Option<Incarnation>, LinkError> {
        let world = &self.context.world;
        let server = self.context.server;
        let fresh = || {
            let mut start = [0; 16];
            world.rng().fill(&mut start);
            u128::from_le_bytes(start)
        };
        let mut registration = Registration {
            server,
            directory: self.context.store.directory(),
            start: fresh(),
            address: self.address.clone(),
            past: restart_state,
            space: Space::default(),
        };
        let mut warn_at = Some(world.clock.now() + WARN_AFTER);
        loop {
            registration.space = self.space.offer();
            let call = Call::Register(registration.clone());
            let deadline = world.clock.now() + MAP_TIMEOUT;
            match self.call(call, deadline).await {
                Ok((Answer::Registered(incarnation), _)) => return Ok(Some(incarnation)),
                Ok(_) => return Err(unexpected_answer()),
                Err(LinkError::Unreachable(_)) if self.stamps.is_refused() => return Ok(None),
                Err(LinkError::Unreachable(reason)) => {
                    background::failed(&reason);
                    tracing::debug!(server = server.0, reason, "no coordinator is reachable yet");
                    if warn_at.take_if(|at| *at <= world.clock.now()).is_some() {
                        warn_unregistered(server, &reason);
                    }
                    world.clock.sleep(RETRY_INTERVAL).await;
                }
                // The reply was lost and that incarnation has expired, unused. Register as a new
                // one.
                Err(LinkError::Expired(_)) => registration.start = fresh(),
                Err(fatal) => return Err(fatal),
            }
        }
    }
}
