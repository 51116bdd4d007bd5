//! Detects whether a volume has changed since its last published snapshot.

use std::{sync::Arc, time::Duration};

use fs::layout::geometry::LOCK_UNCHANGED;
use lockservice::{Clerk, Locks as _, Mode, Span, clerk, message::Kind};

use crate::{connect::Connector, error::Error};

/// Timeout for taking [`LOCK_UNCHANGED`], and for closing its session.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// A session that holds [`LOCK_UNCHANGED`] until the next change of the volume.
pub(crate) struct ChangeWatch {
    connector: Connector,
    clerk: Option<Arc<Clerk>>,
}

impl ChangeWatch {
    pub(crate) const fn new(connector: Connector) -> Self {
        Self { connector, clerk: None }
    }

    pub(crate) fn is_unchanged(&self) -> bool {
        self.clerk.as_ref().is_some_and(|it| it.held(LOCK_UNCHANGED, Mode::Exclusive).is_some())
    }

    /// Takes the lock, before a snapshot. Each mount that loses the lock releases the snapshot
    /// barrier when it is next idle.
    pub(crate) async fn arm(&mut self) -> Result<(), Error> {
        let Self { connector, clerk } = self;
        let (span, now) = (Span::one(LOCK_UNCHANGED), connector.world.clock.now());
        if let Some(expired) = clerk.take_if(|clerk| clerk.valid_until() <= now) {
            expired.abandon();
        }
        let clerk = match clerk {
            Some(clerk) => clerk,
            None => {
                let config = clerk::Config { kind: Kind::Tool, ..connector.config.session.clone() };
                let clerk = clerk.insert(connector.open_session(config).await?);
                clerk.attach(Arc::new(clerk::NoopHolder), None);
                clerk
            }
        };
        if clerk.session().is_read_only() {
            return Err(Error::Refused(
                "the leading coordinator's certificate needs the role admin".to_owned(),
            ));
        }
        // Without the lock, the next interval takes a snapshot too.
        let acquire = clerk.acquire(span, span, Mode::Exclusive);
        let _ = connector.world.until(now + LOCK_TIMEOUT, acquire).await;
        Ok(())
    }

    pub(crate) async fn close(self) {
        let (Some(clerk), world) = (self.clerk, self.connector.world) else { return };
        let closed = world.until(world.clock.now() + LOCK_TIMEOUT, clerk.close()).await;
        if !matches!(closed, Ok(Ok(()))) {
            clerk.abandon();
        }
    }
}
