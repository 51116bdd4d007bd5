//! What each role may do in a cluster that requires TLS. The servers are real processes.

mod bulk;
mod callers;
mod cluster;
mod grpc;
mod mounts;
mod registry;
mod rpc_table;
mod sessions;
mod volumes;

use self::{callers::Callers, cluster::SecuredCluster};
use crate::timers::ENDLESS_LEASE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_enforce_roles_and_session_owners() {
    let mut cluster = SecuredCluster::start(ENDLESS_LEASE.to_owned());
    cluster.start_worker();
    cluster.await_worker();
    let callers = Callers::connect(&cluster).await;
    registry::check_paths(&callers).await;
    registry::check_tokens_are_hidden(&callers).await;
    sessions::check_foreign_session(&callers).await;
    sessions::check_claimed_identity(&callers).await;
    bulk::check_table(&callers).await;
    sessions::check_fencing(&callers).await;
    volumes::check_table(&cluster, &callers).await;
    // Last, because the table closes the callers' sessions.
    rpc_table::check(&callers).await;
}
