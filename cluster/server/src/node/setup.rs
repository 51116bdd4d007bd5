//! Creates a node directory, for a new cluster or to join one, and changes its machine.
//!
//! `init` and `join` write `node.toml` last. Until then a repeated command starts over with the same key, and
//! afterwards it changes nothing.

mod change;
pub mod disks;
pub(crate) mod fast;
mod files;
mod plan;
mod preflight;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use blockstore::engine::DiskLabel;
use client::{
    config,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use nodes::{Application, ClusterSettings, EnrollmentClient, NodeDir, NodeSettings, Token};
use wire::{
    ClusterId, NodeId,
    auth::{Grant, GrantKind, Principal},
    pki::{Authority, CertificateInfo, SigningRequest},
};
use world::World;
use world::shell::quoted;

use self::{disks::Disks, plan::Plan};
use crate::role::{adoption, disk::is_coordinator_formatted};

pub use self::{
    change::change,
    plan::{MachineOptions, SERVER_ROLES},
};

/// The number of the node that creates a cluster.
const FIRST_NODE: u64 = 1;
const DEFAULT_LEASE: Duration = Duration::from_secs(30);
const DEFAULT_REPLICAS: u8 = 3;

/// The settings of a new cluster. One that is `None` has its default.
#[derive(Debug)]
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
    /// The disks hold the data of a cluster that has lost all its node directories.
    pub adopt: bool,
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
            adopt: false,
        }
    }
}

/// A complete node directory.
pub struct Setup {
    /// The directory.
    pub dir: NodeDir,
    /// The contents of its `node.toml`.
    pub settings: NodeSettings,
    /// False if the directory was already set up as requested.
    pub changed: bool,
    /// The block servers whose data this command has found on their disks.
    pub adopted: Vec<u64>,
}

impl Setup {
    fn unchanged(dir: NodeDir, settings: NodeSettings) -> Self {
        Self { dir, settings, changed: false, adopted: Vec::new() }
    }

    /// Whether the node's coordinator comes from `init --adopt`, and is not recovered yet.
    pub fn awaits_recovery(&self) -> bool {
        adoption::awaits_recovery(&self.dir.path().join(files::COORDINATOR_DIR))
    }
}

/// Creates the first node of a new cluster. `read_input` reads the files of an existing authority.
#[world::compile_once]
pub async fn init(
    world: &World,
    init: &Init,
    read_input: fn(&Path) -> Outcome<String>,
) -> Outcome<Setup> {
    let dir = NodeDir::new(world, &plan::absolute(&init.dir)?);
    let mut roles = BTreeSet::from([GrantKind::Coordinator, GrantKind::Block]);
    roles.extend((!init.no_worker).then_some(GrantKind::Worker));
    let existing = dir.settings()?;
    let adopted = init.adopt.then(|| cluster_of_disks(world, &dir, &init.machine)).transpose()?;
    let plan = Plan::new(world, &dir, &init.machine, roles, existing.as_ref(), adopted).await?;
    let node = plan.adoption.as_ref().map_or(FIRST_NODE, |adoption| adoption.node);
    if let Some(settings) = existing {
        check_unchanged(&dir, init, (node, &plan), &settings, read_input)?;
        prepare_recovery(world, &dir, init, &settings)?;
        return Ok(Setup::unchanged(dir, settings));
    }
    let cluster = adopted.unwrap_or_else(|| ClusterId::random(world.rng()));
    let now = world.clock.wall();
    let authority = match (&init.ca_cert, &init.ca_key) {
        (Some(certificate), Some(key)) => {
            Authority::from_pem(&read_input(certificate)?, &read_input(key)?)
                .or_fail(Kind::Usage, || "cannot use --ca-cert and --ca-key".into())?
        }
        _ => Authority::create(cluster, now).map_err(nodes::Error::from)?,
    };
    preflight::check_directory(world, &dir, &plan)?;
    let _lock = lock_unchanged(&dir, None)?;
    let listeners = preflight::check_machine(world, &dir, &plan, None).await?;
    preflight::warn_if_unreachable(world, &listeners).await;

    let grants = nodes::grants_for(node, &plan.roles, plan.disks.len(), None);
    let principal = Principal::new(cluster, node, grants);
    let tls = dir.tls();
    let issue = || -> Result<_, nodes::Error> {
        let request = SigningRequest::from_pem(&tls.ensure_key()?.signing_request()?)?;
        let certificate = authority.issue(&request, &principal, now, init.cert_lifetime)?;
        tls.store_authority(&authority)?;
        tls.install(&authority.certificate_pem(), &certificate)
    };
    issue()?;
    let address = plan.machine.address_of(&Grant::Coordinator(NodeId(node)))?;
    let cluster_settings = ClusterSettings {
        coordinators: vec![(node, address)],
        lease: init.lease.unwrap_or(DEFAULT_LEASE),
        lock_shards: init.lock_shards.unwrap_or(1),
        replicas: init.replicas.unwrap_or(DEFAULT_REPLICAS),
    };
    let adopted = record_adopted(&dir, &plan, None)?;
    let fast = plan.fast.clone();
    let mut settings = plan.into_settings(&principal, None, None);
    // The admission after the recovery restores their failure domain.
    settings.pending.extend(adopted.iter().map(|id| Grant::Block(NodeId(*id))));
    files::write(&dir, &settings, (&settings.grants, fast.as_deref()), cluster, &cluster_settings)?;
    dir.store_settings(&settings)?;
    prepare_recovery(world, &dir, init, &settings)?;
    Ok(Setup { dir, settings, changed: true, adopted })
}

/// The cluster whose data the first used disk holds.
fn cluster_of_disks(world: &World, dir: &NodeDir, machine: &MachineOptions) -> Outcome<ClusterId> {
    let default = [dir.path().join("block")];
    let disks = if machine.disks.is_empty() { &default[..] } else { &machine.disks[..] };
    let label = disks.iter().find_map(|disk| DiskLabel::read(world, disk));
    label.map(|label| ClusterId(label.cluster)).ok_or_else(|| {
        Failure::usage("--adopt needs a --disk that holds a block server's data: mount it first")
    })
}

/// Lets the coordinator of `init --adopt` start, unless it has run before.
fn prepare_recovery(world: &World, dir: &NodeDir, init: &Init, node: &NodeSettings) -> Outcome {
    let state = dir.path().join(files::COORDINATOR_DIR);
    let has_run = dir.is_formatted(&Grant::Coordinator(NodeId(node.node)));
    if !init.adopt || has_run || is_coordinator_formatted(&state) {
        return Ok(());
    }
    adoption::await_recovery(world, &state)
}

/// Keeps the servers of the used disks from starting on empty directories. Returns those that the
/// `existing` node did not have.
fn record_adopted(
    dir: &NodeDir,
    plan: &Plan,
    existing: Option<&NodeSettings>,
) -> Outcome<Vec<u64>> {
    let mut adopted = Vec::new();
    for disk in plan.adoption.iter().flat_map(|adoption| &adoption.disks) {
        let grant = Grant::Block(NodeId(disk.server));
        dir.record_formatted(&grant)?;
        if existing.is_none_or(|old| !old.grants.contains(&grant)) {
            adopted.push(disk.server);
        }
    }
    Ok(adopted)
}

/// Refuses a repeated `init` whose flags ask for another cluster than the existing one.
fn check_unchanged(
    dir: &NodeDir,
    init: &Init,
    (node, plan): (u64, &Plan),
    settings: &NodeSettings,
    read_input: fn(&Path) -> Outcome<String>,
) -> Outcome {
    let shown = dir.path().display();
    let file = dir.role_file(&Grant::Coordinator(NodeId(node))).unwrap_or_default();
    if settings.node != node || !file.is_file() {
        return Err(Failure::usage(format!(
            "{shown} is already node {} of a cluster: choose another directory for a new cluster",
            settings.node
        )));
    }
    if plan.disks != settings.disks {
        return Err(Failure::usage(format!(
            "{shown} is already set up: add a disk with `plumeria disk add {} PATH`",
            quoted(dir.path())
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

/// Joins the cluster of `token`, or adds its roles or more disks to the node in `dir`. A machine with
/// the used disks of a node becomes that node.
#[world::compile_once]
pub async fn join(
    world: &World,
    dir: &Path,
    token: &Token,
    machine: &MachineOptions,
    timeout: Duration,
) -> Outcome<Setup> {
    let dir = NodeDir::new(world, &plan::absolute(dir)?);
    let (tls, mut existing) = (dir.tls(), dir.settings()?);
    if existing.is_some() && tls.certificate()?.1.principal.cluster != token.cluster {
        return Err(Failure::usage(format!(
            "{} belongs to another cluster than the token: choose another directory",
            dir.path().display()
        )));
    }
    if existing.is_some() {
        let disks = Disks::open(world, dir.path(), timeout)?;
        if let Err(error) = disks.forget_replaced(&machine.disks).await {
            tracing::warn!(%error, "cannot check whether the server of an empty disk was removed");
        }
        existing = dir.settings()?;
    }
    let (roles, cluster) = (token.roles.clone(), Some(token.cluster));
    let mut plan = Plan::new(world, &dir, machine, roles, existing.as_ref(), cluster).await?;
    if let Some(settings) = &existing
        && settings.token == Some(token.id())
        && settings.disks == plan.disks
    {
        return Ok(Setup::unchanged(dir, settings.clone()));
    }
    if existing.is_none() {
        preflight::check_directory(world, &dir, &plan)?;
    }
    if !machine.skip_fuse_check {
        preflight::check_fuse(&plan)?;
    }
    let _lock = lock_unchanged(&dir, existing.as_ref())?;
    let listeners = preflight::check_machine(world, &dir, &plan, existing.as_ref()).await?;
    let application = Application {
        key: &tls.ensure_key()?,
        machine: &plan.machine,
        disks: plan.disks.len(),
        addresses: &listeners.addresses,
    };
    // The token of a reinstalled coordinator lists that machine too.
    let mut others = token.coordinators.clone();
    others.sort_by_key(|address| listeners.addresses.contains(address));
    let (joined, domain) = EnrollmentClient::anonymous(world, token.cluster, token.ca, &others)
        .join_adopting(token, &application, plan.adoption.as_ref(), world.clock.now() + timeout)
        .await
        .map_err(|error| Failure::from(error).context("cannot join"))?;
    let node =
        CertificateInfo::from_pem(&joined.certificate).map_err(nodes::Error::from)?.principal.node;
    if plan.adoption.as_ref().is_some_and(|adoption| adoption.node != node) {
        let message = format!(
            "the coordinators are too old to adopt disks: upgrade them, run `plumeria node remove \
             {node}`, and join with a new directory"
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    plan.machine.domain = domain;

    let principal = tls.install(&joined.ca, &joined.certificate)?.principal;
    if let Some(key) = &joined.ca_key {
        tls.store_authority(&Authority::from_pem(&joined.ca, key).map_err(nodes::Error::from)?)?;
    }
    tls.store_revoked(&(&joined.revoked | &tls.revoked()?))?;
    let old_grants = existing.as_ref().map(|settings| settings.grants.clone()).unwrap_or_default();
    let adopted = record_adopted(&dir, &plan, existing.as_ref())?;
    let fast = plan.fast.clone();
    let settings = plan.into_settings(&principal, Some(token.id()), existing);
    let new_grants = &settings.grants - &old_grants;
    files::write(&dir, &settings, (&new_grants, fast.as_deref()), token.cluster, &joined.settings)?;
    dir.store_settings(&settings)?;
    Ok(Setup { dir, settings, changed: true, adopted })
}

/// Locks the directory, and checks that no other command has changed it since it was read.
fn lock_unchanged(
    dir: &NodeDir,
    read: Option<&NodeSettings>,
) -> Outcome<[std::sync::Arc<dyn world::File>; 2]> {
    let lock = dir.lock()?;
    match dir.try_lock_settings()? {
        Some(settings_lock) if dir.settings()?.as_ref() == read => Ok([lock, settings_lock]),
        _ => {
            let shown = dir.path().display();
            Err(Failure::new(
                Kind::Failed,
                format!("another command has changed {shown}: try again"),
            ))
        }
    }
}
