//! A session without locks. It shows that a process runs, and carries its reports.

use std::{sync::Arc, time::Duration};

use client::{Cluster, failure::Outcome};
use lockservice::{Clerk, Locks as _, clerk::NoopHolder};
use monitor::{ClientReport, Report};
use parking_lot::Mutex;
use serde_json::{Value, json};
use world::World;

use crate::session::{ClientIdentity, client_report};

/// The limit on opening or closing the session.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The session, which is opened when it is needed.
pub struct Presence {
    world: World,
    services: Cluster,
    name: String,
    session: Mutex<Option<Arc<Clerk>>>,
}

impl Presence {
    /// `name` describes the process in the list of sessions.
    pub fn new(world: &World, services: Cluster, name: &str) -> Self {
        Self { world: world.clone(), services, name: name.to_owned(), session: Mutex::default() }
    }

    /// Makes the renewals of the lease carry `report` and the fields of `stats`.
    pub async fn send(&self, mut stats: Value, report: Report) -> Outcome {
        let report = ClientReport { report: Some(report), ..ClientReport::default() };
        stats[client_report::MONITOR_KEY] = json!(report);
        self.live_session().await?.report(stats.to_string());
        Ok(())
    }

    async fn live_session(&self) -> Outcome<Arc<Clerk>> {
        let (now, current) = (self.world.clock.now(), self.session.lock().clone());
        match current {
            Some(clerk) if now < clerk.valid_until() => return Ok(clerk),
            Some(_) => self.session.lock().take().into_iter().for_each(|clerk| clerk.abandon()),
            None => {}
        }
        let config = ClientIdentity::tool(&self.name).session();
        let clerk = self.services.open_session_until(&self.world, config, now + TIMEOUT).await?;
        clerk.attach(Arc::new(NoopHolder), None);
        *self.session.lock() = Some(Arc::clone(&clerk));
        Ok(clerk)
    }

    /// Ends the session, if there is one.
    pub async fn close(&self) {
        let Some(clerk) = self.session.lock().take() else { return };
        let closed = self.world.until(self.world.clock.now() + TIMEOUT, clerk.close());
        if !matches!(closed.await, Ok(Ok(()))) {
            clerk.abandon();
        }
    }
}
