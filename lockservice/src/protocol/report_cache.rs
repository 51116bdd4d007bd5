//! Lists the sessions for background work, which must not fetch every report at every round.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use world::Time;

use super::{
    error::Error,
    message::SessionRow,
    name::SessionId,
    service::{Reports, Service},
};

/// One reply has at most this many reports, and so at most 1 MiB of them.
const REPORTS_PER_CALL: usize = 16;

/// The latest report of each session, with its version.
#[derive(Default)]
pub struct ReportCache(Mutex<BTreeMap<SessionId, (u64, String)>>);

impl ReportCache {
    /// Lists the sessions with their latest reports. Fetches only the reports that are new, and keeps
    /// those even if the call fails.
    ///
    /// # Errors
    /// If the service does not reply.
    pub async fn sessions(
        &self,
        service: &dyn Service,
        deadline: Time,
    ) -> Result<Vec<SessionRow>, Error> {
        let mut rows = service.list_sessions(Reports::Omitted, deadline).await?;
        for batch in self.outdated(&rows).chunks(REPORTS_PER_CALL) {
            let found = service.list_sessions(Reports::Of(batch.to_vec()), deadline).await?;
            let reports = found.into_iter().map(|it| (it.session, (it.report_version, it.report)));
            self.0.lock().extend(reports);
        }
        let known = self.0.lock();
        for row in &mut rows {
            if let Some((_, report)) = known.get(&row.session) {
                row.report.clone_from(report);
            }
        }
        Ok(rows)
    }

    /// The sessions with a new report. Forgets those that have none.
    fn outdated(&self, rows: &[SessionRow]) -> Vec<SessionId> {
        let reporting = rows.iter().filter(|row| row.report_version != 0);
        let mut versions: BTreeMap<SessionId, u64> =
            reporting.map(|row| (row.session, row.report_version)).collect();
        let mut known = self.0.lock();
        known.retain(|session, _| versions.contains_key(session));
        versions.retain(|session, version| known.get(session).is_none_or(|it| it.0 != *version));
        versions.into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use world::testing::{test_world, virtual_time};

    use super::*;
    use crate::{
        Server,
        protocol::message::{Client, Kind, Renewal},
        server::{self, engine::InMemory},
    };

    #[virtual_time]
    #[test]
    async fn only_new_reports_are_fetched() {
        for count in [4, 40] {
            let world = test_world();
            let config = server::Config { lease: Duration::from_secs(30) };
            let server = Server::start(world.clone(), Arc::new(InMemory::default()), config);
            let renew = async |session, report: &str| {
                world.clock.sleep(Duration::from_millis(1)).await;
                let renewal = Renewal { report: report.to_owned(), flushing: 0 };
                server.renew(session, renewal, Time::NEVER).await.unwrap();
            };
            let mut sessions = Vec::new();
            for nonce in 1..=count {
                let owner = format!("mount {nonce}");
                let client =
                    Client { owner, host: String::new(), kind: Kind::Mount, able: false, nonce };
                sessions.push(server.open(client, false, Time::NEVER).await.unwrap().session);
                renew(*sessions.last().unwrap(), "old").await;
            }
            let cache = ReportCache::default();
            let reports = async || {
                let rows = cache.sessions(&*server, Time::NEVER).await.unwrap();
                rows.into_iter().map(|row| row.report).collect::<Vec<_>>()
            };
            assert_eq!(reports().await, vec!["old"; sessions.len()]);

            renew(sessions[1], "new").await;
            server.close(sessions[0], Time::NEVER).await.unwrap();
            let rows = server.list_sessions(Reports::Omitted, Time::NEVER).await.unwrap();
            assert_eq!(cache.outdated(&rows), [sessions[1]]);
            assert_eq!(cache.0.lock().len(), sessions.len() - 1);
            assert_eq!(reports().await[..2], ["new", "old"]);
        }
    }
}
