//! An in-process, in-memory lock service for tests: real clerks and one table, without Raft.
//!
//! Leases last a day, so a session expires only through [`LocalLocks::kill`].

use std::{sync::Arc, time::Duration};

use world::World;

use crate::{
    clerk::{Clerk, Config},
    protocol::{
        error::Error,
        message::{Command, Kind},
        name::SessionId,
    },
    server::{
        self, Server,
        engine::{Engine, InMemory},
    },
    table::{InvariantViolation, Table},
};

const LEASE: Duration = Duration::from_secs(24 * 3600);

/// The in-process service. Stops when dropped.
pub struct LocalLocks {
    world: World,
    engine: Arc<InMemory>,
    server: Arc<Server>,
}

impl LocalLocks {
    /// An empty table. Must be called inside the runtime of `world`.
    #[must_use]
    pub fn new(world: World) -> Self {
        Self::with_lease(world, LEASE)
    }

    /// As [`Self::new`], with leases that end during a test.
    #[must_use]
    pub fn with_lease(world: World, lease: Duration) -> Self {
        let engine = Arc::new(InMemory::default());
        let config = server::Config { lease };
        let server = Server::start(world.clone(), Arc::clone(&engine) as _, config);
        Self { world, engine, server }
    }

    /// Opens a session. Attach a holder to the clerk, or revocations never complete.
    ///
    /// # Errors
    /// Not expected in tests.
    pub async fn open(&self, owner: &str) -> Result<Arc<Clerk>, Error> {
        let config = Config {
            owner: owner.to_owned(),
            host: "localhost".to_owned(),
            kind: Kind::Mount,
            replace: false,
            patience: Some(Duration::from_secs(20)),
        };
        Clerk::open(self.world.clone(), Arc::clone(&self.server) as _, config).await
    }

    /// Expires a session. Its holder is notified, and its locks stay held until it is recovered.
    ///
    /// # Errors
    /// Not expected in tests.
    pub async fn kill(&self, session: SessionId) -> Result<(), Error> {
        let now = self.world.clock.now();
        self.engine.propose(Command::Expire(session), now + LEASE).await.map(|_| ())
    }

    /// The server, for opening clerks with a custom configuration.
    #[must_use]
    pub fn server(&self) -> Arc<Server> {
        Arc::clone(&self.server)
    }

    /// Checks the invariants of the table.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check(&self) -> Result<(), InvariantViolation> {
        let mut result = Ok(());
        self.engine.look(&mut |table: &mut Table| result = table.check());
        result
    }
}
