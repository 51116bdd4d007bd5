//! Starts this process's agent, which renews the machine's certificate and polls for revocations.

#![expect(
    clippy::disallowed_methods,
    reason = "configuration files are read outside any simulated code"
)]

use std::{collections::BTreeSet, path::Path, sync::OnceLock, time::Duration};

use nodes::{Agent, Machine, NodeDir, TlsDir};
use serde::Deserialize;
use wire::tls::Credentials;
use world::{Address, World};

use crate::{
    config::{Client, Peer},
    failure::{Failure, Kind, OrFail as _, Outcome},
};

/// How long a starting process waits for the renewal of a certificate that is still valid. A
/// machine on which only short commands run has no other occasion to renew.
const EARLY_RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a starting process waits for the renewal of an expired certificate.
const LATE_RENEWAL_TIMEOUT: Duration = Duration::from_secs(15);

static AGENT: OnceLock<Agent> = OnceLock::new();

/// Secures `world` with `credentials`, which were loaded from `dir`, and starts the agent. If
/// renewal is due, first tries to renew, and blocks meanwhile. A failed call can be repeated.
pub(crate) fn start(
    world: &World,
    client: &Client,
    credentials: &Credentials,
    dir: &Path,
) -> Outcome {
    let is_expired = credentials.certificate().expires_at <= world.clock.wall();
    let agent = Agent::new(world, (credentials.clone(), TlsDir::new(world, dir)), seeds(client))
        .map_err(|error| Failure::usage(error.to_string()))?;
    if agent.is_renewal_due() {
        let timeout = if is_expired { LATE_RENEWAL_TIMEOUT } else { EARLY_RENEWAL_TIMEOUT };
        let renewal = agent.renew(false, world.clock.now() + timeout);
        let runtime = tokio::runtime::Handle::current();
        match tokio::task::block_in_place(|| runtime.block_on(renewal)) {
            Ok(_) => {}
            Err(error) if is_expired => {
                let context = format!("cannot renew the expired certificate in {}", dir.display());
                return Err(Failure::from(error).context(context));
            }
            Err(error) => tracing::info!(%error, "cannot renew the certificate yet"),
        }
    }
    wire::tls::install(world, credentials.clone())
        .or_fail(Kind::Failed, || "cannot enable TLS".into())?;
    agent.start(&machine(world, dir), client.lease);
    let _ = AGENT.set(agent);
    Ok(())
}

/// The coordinators in the client's members file and in its configuration.
fn seeds(client: &Client) -> Vec<Address> {
    #[derive(Deserialize)]
    struct Members {
        coordinators: Vec<Peer>,
    }
    let bytes = client.members_file.as_ref().and_then(|file| std::fs::read(file).ok());
    let stored = bytes.and_then(|bytes| serde_json::from_slice::<Members>(&bytes).ok());
    let peers = stored.iter().flat_map(|stored| &stored.coordinators).chain(&client.coordinators);
    let addresses: BTreeSet<&Address> = peers.map(|peer| &peer.address).collect();
    addresses.into_iter().cloned().collect()
}

/// The agent of this process.
pub fn agent() -> Outcome<&'static Agent> {
    AGENT.get().ok_or_else(|| {
        Failure::usage(
            "this command needs a cluster with TLS, but the configuration has no [tls] table: \
             create the cluster with `plumeria init`, or see `plumeria cert --help`",
        )
    })
}

/// Describes this machine, from the node directory around `tls_dir` if there is one.
fn machine(world: &World, tls_dir: &Path) -> Machine {
    let settings = tls_dir.parent().and_then(|dir| NodeDir::new(world, dir).settings().ok()?);
    settings.map_or_else(
        || Machine { name: crate::identity::host_name(), ..Machine::default() },
        |all| all.machine,
    )
}
