//! Creates a node directory, for a new cluster or to join one.
//!
//! Both write `node.toml` last. Until then a repeated command starts over with the same key, and
//! afterwards it changes nothing.

mod files;
mod plan;
mod preflight;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use nodes::{Application, ClusterSettings, EnrollmentClient, NodeDir, NodeSettings, Token};
use wire::{
    ClusterId, NodeId,
    auth::{Grant, GrantKind, Principal},
    pki::{Authority, SigningRequest},
};
use world::World;

use self::plan::Plan;

pub use self::plan::{MachineOptions, SERVER_ROLES};

/// The number of the node that creates a cluster.
const FIRST_NODE: u64 = 1;
const DEFAULT_LEASE: Duration = Duration::from_secs(30);
const DEFAULT_REPLICAS: u8 = 3;

/// The settings of a new cluster. One that is `None` has its default.
#[derive(Debug)]
#[non_exhaustive]
pub struct Init {
    /// The node directory.
    pub dir: PathBuf,
    /// The first machine.
    pub machine: MachineOptions,
    /// The machine runs no MapReduce worker.
    pub no_worker: bool,
    /// The number of replicas of each block.
    pub replicas: Option<u8>,
    /// The session lease time.
    pub lease: Option<Duration>,
    /// The number of lock shards.
    pub lock_shards: Option<u32>,
    /// How long a certificate is valid.
    pub cert_lifetime: Duration,
    /// The certificate of an existing authority, to use instead of a new one.
    pub ca_cert: Option<PathBuf>,
    /// The key of that authority.
    pub ca_key: Option<PathBuf>,
}

impl Init {
    /// A cluster with the default settings.
    pub const fn new(dir: PathBuf, machine: MachineOptions, cert_lifetime: Duration) -> Self {
        Self {
            dir,
            machine,
            no_worker: false,
            replicas: None,
            lease: None,
            lock_shards: None,
            cert_lifetime,
            ca_cert: None,
            ca_key: None,
        }
    }
}

/// A complete node directory.
#[non_exhaustive]
pub struct Setup {
    /// The directory.
    pub dir: NodeDir,
    /// The contents of its `node.toml`.
    pub settings: NodeSettings,
    /// False if the directory was already set up as requested.
    pub changed: bool,
}

/// Creates the first node of a new cluster. `read_input` reads the files of an existing authority.
pub async fn init(
    world: &World,
    init: &Init,
    read_input: fn(&Path) -> Outcome<String>,
) -> Outcome<Setup> {
    let dir = NodeDir::new(world, &plan::absolute(&init.dir)?);
    let mut roles = BTreeSet::from([GrantKind::Coordinator, GrantKind::Block]);
    roles.extend((!init.no_worker).then_some(GrantKind::Worker));
    let existing = dir.settings()?;
    let plan = Plan::new(&dir, &init.machine, roles, existing.as_ref()).await?;
    if let Some(settings) = existing {
        check_unchanged(&dir, init, &plan, &settings, read_input)?;
        return Ok(Setup { dir, settings, changed: false });
    }
    let (cluster, now) = (ClusterId::random(world.rng()), world.clock.wall());
    let authority = match (&init.ca_cert, &init.ca_key) {
        (Some(certificate), Some(key)) => {
            Authority::from_pem(&read_input(certificate)?, &read_input(key)?)
                .or_fail(Kind::Usage, || "cannot use --ca-cert and --ca-key".into())?
        }
        _ => Authority::create(cluster, now).map_err(nodes::Error::from)?,
    };
    preflight::check_directory(&dir, &plan)?;
    let _lock = lock_unchanged(&dir, None)?;
    let listeners = preflight::check_machine(world, &plan, None).await?;
    preflight::warn_if_unreachable(world, &listeners).await;

    let grants = nodes::grants_for(FIRST_NODE, &plan.roles, plan.disks.len(), None);
    let principal = Principal::new(cluster, FIRST_NODE, grants);
    let tls = dir.tls();
    let issue = || -> Result<_, nodes::Error> {
        let request = SigningRequest::from_pem(&tls.ensure_key()?.signing_request()?)?;
        let certificate = authority.issue(&request, &principal, now, init.cert_lifetime)?;
        tls.store_authority(&authority)?;
        tls.install(&authority.certificate_pem(), &certificate)
    };
    issue()?;
    let address = plan.machine.address_of(&Grant::Coordinator(NodeId(FIRST_NODE)))?;
    let cluster_settings = ClusterSettings {
        coordinators: vec![(FIRST_NODE, address)],
        lease: init.lease.unwrap_or(DEFAULT_LEASE),
        lock_shards: init.lock_shards.unwrap_or(1),
        replicas: init.replicas.unwrap_or(DEFAULT_REPLICAS),
    };
    let settings = plan.into_settings(&principal, None, None);
    files::write(&dir, &settings, &settings.grants, cluster, &cluster_settings)?;
    dir.store_settings(&settings)?;
    Ok(Setup { dir, settings, changed: true })
}

/// Refuses a repeated `init` whose flags ask for another cluster than the existing one.
fn check_unchanged(
    dir: &NodeDir,
    init: &Init,
    plan: &Plan,
    settings: &NodeSettings,
    read_input: fn(&Path) -> Outcome<String>,
) -> Outcome {
    let shown = dir.path().display();
    let file = dir.role_file(&Grant::Coordinator(NodeId(FIRST_NODE))).unwrap_or_default();
    if settings.node != FIRST_NODE || !file.is_file() {
        return Err(Failure::usage(format!(
            "{shown} is already node {} of a cluster: choose another directory for a new cluster",
            settings.node
        )));
    }
    if plan.disks != settings.disks {
        return Err(Failure::usage(format!(
            "{shown} is already set up: add a disk with `plumeria join {shown} TOKEN --disk PATH`"
        )));
    }
    let found: config::Coordinator = config::read(&file)?;
    let ca = init.ca_cert.as_deref().map(read_input).transpose()?;
    let own_ca = dir.tls().ca()?;
    let words = |pem: &str| pem.split_whitespace().collect::<String>();
    let same = [
        ("--replicas", init.replicas.is_none_or(|n| n == found.replicas)),
        ("--lease", init.lease.is_none_or(|lease| lease == found.client.lease)),
        ("--lock-shards", init.lock_shards.is_none_or(|n| n == found.client.lock_shards)),
        ("--ca-cert", ca.is_none_or(|ca| words(&ca).contains(&words(&own_ca)))),
    ];
    match same.iter().find(|(_, same)| !same) {
        Some((flag, _)) => Err(plan::conflict(dir, flag)),
        None => Ok(()),
    }
}

/// Joins the cluster of `token`, or adds its roles or more disks to the node in `dir`.
pub async fn join(
    world: &World,
    dir: &Path,
    token: &Token,
    machine: &MachineOptions,
    timeout: Duration,
) -> Outcome<Setup> {
    let dir = NodeDir::new(world, &plan::absolute(dir)?);
    let (tls, existing) = (dir.tls(), dir.settings()?);
    if existing.is_some() && tls.certificate()?.1.principal.cluster != token.cluster {
        return Err(Failure::usage(format!(
            "{} belongs to another cluster than the token: choose another directory",
            dir.path().display()
        )));
    }
    let plan = Plan::new(&dir, machine, token.roles.clone(), existing.as_ref()).await?;
    if let Some(settings) = &existing
        && settings.token == Some(token.id())
        && settings.disks == plan.disks
    {
        return Ok(Setup { dir, settings: settings.clone(), changed: false });
    }
    if existing.is_none() {
        preflight::check_directory(&dir, &plan)?;
    }
    let _lock = lock_unchanged(&dir, existing.as_ref())?;
    let listeners = preflight::check_machine(world, &plan, existing.as_ref()).await?;
    let application = Application {
        key: &tls.ensure_key()?,
        machine: &plan.machine,
        disks: plan.disks.len(),
        addresses: &listeners.addresses,
    };
    let joined = EnrollmentClient::anonymous(world, token.cluster, token.ca, &token.coordinators)
        .join(token, &application, world.clock.now() + timeout)
        .await
        .map_err(|error| Failure::from(error).context("cannot join"))?;

    let principal = tls.install(&joined.ca, &joined.certificate)?.principal;
    if let Some(key) = &joined.ca_key {
        tls.store_authority(&Authority::from_pem(&joined.ca, key).map_err(nodes::Error::from)?)?;
    }
    tls.store_revoked(&(&joined.revoked | &tls.revoked()?))?;
    let old_grants = existing.as_ref().map(|settings| settings.grants.clone()).unwrap_or_default();
    let settings = plan.into_settings(&principal, Some(token.id()), existing);
    let new_grants = &settings.grants - &old_grants;
    files::write(&dir, &settings, &new_grants, token.cluster, &joined.settings)?;
    dir.store_settings(&settings)?;
    Ok(Setup { dir, settings, changed: true })
}

/// Locks the directory, and checks that no other command has changed it since it was read.
fn lock_unchanged(
    dir: &NodeDir,
    read: Option<&NodeSettings>,
) -> Outcome<std::sync::Arc<dyn world::File>> {
    let lock = dir.lock()?;
    if dir.settings()?.as_ref() != read {
        let message = format!("another command has changed {}: try again", dir.path().display());
        return Err(Failure::new(Kind::Failed, message));
    }
    Ok(lock)
}
