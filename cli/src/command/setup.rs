//! `plumeria init`, `plumeria join` and `plumeria node set`: create or change a node directory.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::{config::Client, failure::Outcome};
use nodes::{NodeSettings, Token};
use serde_json::json;
use server::{
    admin,
    node::setup::{self, MachineOptions, SERVER_ROLES, Setup},
};
use wire::{
    auth::{Grant, GrantKind},
    rights::Access,
};
use world::World;
use world::shell::quoted;

use super::{cert::read_input, default_cluster};
use crate::{
    args::node::{Init, Join, MachineFlags, NodeSet},
    output::Output,
};

/// The directory that the systemd unit runs.
const UNIT_DIR: &str = "/var/lib/plumeria";

pub(crate) async fn init(world: &World, init: &Init, output: Output) -> Outcome {
    let mut request =
        setup::Init::new(init.dir.clone(), machine(&init.machine), init.cert_lifetime);
    request.no_worker = init.no_worker;
    request.adopt = init.adopt;
    request.replicas = init.replicas;
    request.lease = init.lease;
    request.lock_shards = init.lock_shards;
    request.ca_cert.clone_from(&init.ca_cert);
    request.ca_key.clone_from(&init.ca_key);
    let node = setup::init(world, &request, read_input).await?;
    super::cert::warn_of_ca_expiry(world, &node.dir.tls())?;
    report(&node, RegistryRoles::default(), output)
}

pub(crate) async fn join(world: &World, join: &Join, timeout: Duration, output: Output) -> Outcome {
    let token: Token = match (&join.token, &join.token_file) {
        (_, Some(file)) => read_input(file)?,
        (Some(token), _) if token != "-" => token.clone(),
        _ => read_input(Path::new("-"))?,
    }
    .parse()?;
    let mut options = machine(&join.machine);
    options.skip_fuse_check = join.skip_fuse_check;
    let node = setup::join(world, &join.dir, &token, &options, timeout).await?;
    let roles = registry_roles(world, &node, timeout).await.unwrap_or_else(|error| {
        tracing::warn!("cannot ask whether this node has the role backup or s3: {error:#}");
        RegistryRoles::default()
    });
    report(&node, roles, output)
}

/// The roles that only the registry has. The certificate has `mount-ro` or `mount` for them.
#[derive(Clone, Copy, Default)]
struct RegistryRoles {
    backup: bool,
    s3: bool,
}

async fn registry_roles(world: &World, node: &Setup, timeout: Duration) -> Outcome<RegistryRoles> {
    let is_client = |grant: &Grant| matches!(grant, Grant::Mount | Grant::MountReadOnly);
    if !node.settings.grants.iter().any(is_client) {
        return Ok(RegistryRoles::default());
    }
    let client = Client::find(node.dir.client_file())?;
    client::tls::enable(world, &client)?;
    let (catalog, own) = (admin::catalog(world, &client, timeout)?, &node.settings.node);
    let (backup, s3) = tokio::try_join!(catalog.backup_nodes(), catalog.s3_nodes())?;
    Ok(RegistryRoles { backup: backup.contains(own), s3: s3.contains(own) })
}

pub(super) async fn change(world: &World, set: &NodeSet, output: Output) -> Outcome {
    let mut flags = MachineOptions::default();
    flags.advertise.clone_from(&set.advertise);
    flags.name.clone_from(&set.name);
    flags.domain.clone_from(&set.domain);
    flags.port = set.port;
    flags.listen = set.listen;
    flags.moved_coordinators.clone_from(&set.coordinator);
    let dir = default_cluster::locate(set.dir.as_deref())?;
    let Setup { settings, changed, .. } = setup::change(world, &dir, &flags, set.relocate).await?;
    let NodeSettings { node, machine, .. } = &settings;
    output.json(&json!({
        "node": node,
        "name": machine.name,
        "host": machine.host,
        "port": machine.port,
        "domain": machine.domain,
        "changed": changed,
    }));
    let place = match machine.host.as_str() {
        "" => String::new(),
        host => format!(" at {host}, port {}, in failure domain {}", machine.port, machine.domain),
    };
    let when = if changed { "now" } else { "already" };
    output.line(&format!("node {node} is {when} {}{place}", machine.name));
    if changed && !machine.host.is_empty() {
        output.line("the cluster learns of this when the node's servers start");
        if set.coordinator.is_empty() && (set.advertise.is_some() || set.port.is_some()) {
            output.line(
                "if a majority of the coordinators moves at once, also give every machine their \
                 addresses with `plumeria node set --coordinator NUMBER=HOST:PORT`",
            );
        }
    }
    Ok(())
}

fn machine(flags: &MachineFlags) -> MachineOptions {
    let mut machine = MachineOptions::default();
    machine.advertise.clone_from(&flags.advertise);
    machine.disks.clone_from(&flags.disks);
    machine.fast.clone_from(&flags.fast);
    machine.name.clone_from(&flags.name);
    machine.domain.clone_from(&flags.domain);
    machine.port = flags.port;
    machine.listen = flags.listen;
    machine
}

/// Prints what the directory is, and the next command.
fn report(node: &Setup, roles: RegistryRoles, output: Output) -> Outcome {
    let Setup { dir, settings, changed, adopted, .. } = node;
    let principal = dir.tls().certificate()?.1.principal;
    let cluster = principal.cluster;
    let mut grants: Vec<String> = settings.grants.iter().map(ToString::to_string).collect();
    grants.extend(roles.backup.then(|| "backup".to_owned()));
    grants.extend(roles.s3.then(|| "s3".to_owned()));
    let volume = Client::find(dir.client_file())?.volume().to_owned();
    let access = Access::on_volume(&principal, &volume);
    let next = next_command(dir.path(), settings, access, roles);
    output.json(&json!({
        "cluster": cluster.to_string(),
        "node": settings.node,
        "name": settings.machine.name,
        "dir": dir.path(),
        "grants": grants,
        "disks": settings.block_servers().map(|(_, path)| path).collect::<Vec<_>>(),
        "adopted": adopted,
        "changed": changed,
        "next": next,
    }));
    output.line(&format!(
        "{} is {} node {} of cluster {cluster}: {}",
        settings.machine.name,
        if *changed { "now" } else { "already" },
        settings.node,
        grants.join(", ")
    ));
    for (id, path) in settings.block_servers().filter(|(id, _)| adopted.contains(&id.0)) {
        output.line(&format!("block server {id} keeps its data on {}", path.display()));
    }
    output.line(&format!("next: {next}"));
    if settings.token.is_none() {
        let dir = if dir.path() == Path::new(UNIT_DIR) { "" } else { &quoted(dir.path()) };
        let create = format!("plumeria token create {dir}");
        output.line(&format!("then: {} --roles coordinator,block,worker", create.trim_end()));
    }
    if settings.token.is_none() && !node.awaits_recovery() {
        let schedule = super::snapshot::suggested_schedule(dir.path());
        output.line(&format!("so that users can get deleted files back: {schedule}"));
    }
    if node.awaits_recovery() {
        output.line(&format!(
            "then: join and start every other machine with its used disks, stop this one, and run \
             `plumeria recover from-blocks {}`",
            quoted(dir.path())
        ));
    }
    Ok(())
}

/// `access` is the node's right to its default volume.
fn next_command(
    dir: &Path,
    settings: &NodeSettings,
    access: Option<Access>,
    roles: RegistryRoles,
) -> String {
    let has = |roles: &[GrantKind]| settings.grants.iter().any(|g| roles.contains(&g.kind()));
    let has_unit = ["/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib"]
        .iter()
        .any(|base| PathBuf::from(base).join("systemd/system/plumeria.service").is_file());
    let is_unit_dir = dir == Path::new(UNIT_DIR);
    let dir = quoted(dir);
    if has(&SERVER_ROLES) && has_unit && is_unit_dir {
        "systemctl enable --now plumeria".to_owned()
    } else if has(&SERVER_ROLES) {
        format!("plumeria run {dir}")
    } else if roles.s3 {
        format!("plumeria s3 serve {dir}")
    } else if roles.backup {
        format!("plumeria backup create {dir} REPO --key-file FILE")
    } else if has(&[GrantKind::Mount, GrantKind::MountReadOnly, GrantKind::Admin]) {
        let options = if access == Some(Access::ReadOnly) { " -o ro" } else { "" };
        format!("plumeria mount {dir} MOUNTPOINT --detach{options}")
    } else {
        format!("plumeria status {dir}")
    }
}
