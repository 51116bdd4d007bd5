//! Collects the background tasks of a cluster's processes.

use futures_util::future::join_all;
use monitor::Tasks;

use super::{Observation, Observer, SERVER_TIMEOUT, reports};

/// The tasks of each process that reports them, with the names of its roles.
pub async fn background_tasks(
    observer: &Observer,
    seen: &Observation,
) -> Vec<(Vec<String>, Tasks)> {
    let deadline = observer.world.clock.now() + SERVER_TIMEOUT;
    // A server without a lease may be running, and know why it has none.
    let servers = join_all(seen.state.servers.iter().map(async |server| {
        let connection = observer.connection(server.role, &server.address).ok()?;
        Some((server.to_string(), connection.tasks(deadline).await?))
    }));
    let sessions = seen.contents.iter().flat_map(|it| reports::reporting(&it.sessions));
    let mounts = sessions.map(|(row, _)| Some((reports::client_name(row), row.tasks.clone()?)));
    let mut processes: Vec<(Vec<String>, Tasks)> = Vec::new();
    for (role, tasks) in servers.await.into_iter().chain(mounts).flatten() {
        match processes.iter_mut().find(|(_, known)| known.process == tasks.process) {
            Some((roles, _)) => roles.push(role),
            None => processes.push((vec![role], tasks)),
        }
    }
    processes
}
