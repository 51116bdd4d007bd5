//! Finds the journals that have a replica on a block server. Such a replica may hold acknowledged
//! commits that no chain has.

use std::{collections::BTreeMap, error::Error as _, fmt, time::Duration};

use blockstore::{Fence, client::ClientConfig, ids::ServerId, map::MapServer};
use lockservice::{Namespace, Reports, SessionId, message::SessionRow};

use crate::{
    connect::Connector,
    error::{Context as _, Error},
    volume_ref::VolumeRef,
};

/// The timeout of the read of one header.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The journal of a session that is live or awaits recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ActiveJournal {
    /// The session that writes the journal.
    pub session: SessionId,
    /// The session's owner and host.
    pub client: String,
    /// Whether the session has not expired. Its process may be dead already.
    pub is_live: bool,
    /// The session's namespace, if it is live although its lease has ended.
    silent_in: Option<Namespace>,
}

impl fmt::Display for ActiveJournal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session: SessionId(session), client, is_live, .. } = self;
        let until = match is_live {
            true => "until that client moves it or is recovered",
            false => "until that dead client is recovered",
        };
        write!(f, "the journal of session {session} ({client}) has a replica there, {until}")
    }
}

impl Connector {
    /// The journals of all volumes that have a replica on `server`. Opens no session.
    ///
    /// # Errors
    /// If the sessions or the journal headers cannot be read.
    pub(crate) async fn journals_on(&self, server: ServerId) -> Result<Vec<ActiveJournal>, Error> {
        let deadline = self.world.clock.now() + self.config.timeout;
        let rows = self.cluster.locks.list_sessions(Reports::Omitted, deadline).await;
        let rows = rows.or_unreachable("cannot list the sessions")?;
        let mut journals = Vec::new();
        for volume in VolumeRef::all(&*self.catalog().await?) {
            let own =
                rows.iter().filter(|row| row.client.profile().namespace() == volume.namespace);
            let sessions: BTreeMap<u64, &SessionRow> =
                own.map(|row| (row.session.0, row)).collect();
            if volume.size.is_some() || sessions.is_empty() {
                continue;
            }
            let config = ClientConfig {
                volume: volume.handle,
                deadline: READ_TIMEOUT,
                ..ClientConfig::new(Fence(0))
            };
            let disk = self.open_client(config).await?;
            let sets = fs::journal::replica_sets(&*disk).await;
            let context = format!("cannot read the journals of volume {}", volume.name);
            let sets = sets.or_unreachable(&context)?;
            let on_server = sets.iter().filter(|set| set.servers.contains(&server.0));
            journals.extend(on_server.filter_map(|set| sessions.get(&set.session)).map(|row| {
                let client = format!("{:?} on {:?}", row.client.owner, row.client.host);
                let silent_in = row.is_silent().then_some(volume.namespace);
                ActiveJournal { session: row.session, client, is_live: row.live, silent_in }
            }));
        }
        Ok(journals)
    }

    /// As `Self::journals_on`, for a server that is to be removed. Expires the silent sessions
    /// among them, which would not move their journals.
    ///
    /// # Errors
    /// As `Self::journals_on`.
    pub async fn evict_journals_from(&self, server: ServerId) -> Result<Vec<ActiveJournal>, Error> {
        let journals = self.journals_on(server).await?;
        let deadline = self.world.clock.now() + self.config.timeout;
        for journal in &journals {
            let Some(namespace) = journal.silent_in else { continue };
            let session = Some(journal.session);
            if let Err(error) = self.cluster.locks.expire_silent(namespace, session, deadline).await
            {
                tracing::debug!(%error, "cannot expire a silent session; will retry");
            }
        }
        Ok(journals)
    }
}

/// Makes `map` delay the removal of a block server, and the replacement of its disk, while a journal
/// has a replica there. `connect` is called only for such a change.
pub fn guard_journals(map: &MapServer, connect: impl Fn() -> Connector + Send + Sync + 'static) {
    map.set_journal_search(move |server| {
        let connector = connect();
        Box::pin(async move {
            match connector.evict_journals_from(server).await {
                Ok(journals) => journals.first().map(ToString::to_string),
                Err(error) => {
                    let cause = error.source().map(|it| format!(": {it}")).unwrap_or_default();
                    Some(format!("it may have a replica of a journal ({error}{cause})"))
                }
            }
        })
    });
}
