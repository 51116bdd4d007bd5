//! Changes the name, address or failure domain of a node that is stopped, and the addresses at which
//! it calls the coordinators.
//!
//! The cluster learns of the change at the next start: the coordinator and the block servers are
//! admitted again, which updates their address or domain, and the supervisor updates the node's record.

use std::path::{Path, PathBuf};

use client::{
    config::{self, Peer},
    coordinators::members_file,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use nodes::{NodeDir, NodeSettings};
use toml::{Table, Value};
use wire::{NodeId, auth::Grant};
use world::World;

use super::{MachineOptions, Setup, files, lock_unchanged, plan, preflight};

/// Applies the values in `flags` to the node in `dir`. With `relocate`, the paths into the directory
/// that `dir` was copied or moved from become relative.
pub async fn change(
    world: &World,
    dir: &Path,
    flags: &MachineOptions,
    relocate: bool,
) -> Outcome<Setup> {
    let dir = NodeDir::new(world, &plan::absolute(dir)?);
    let old = super::disks::settings_of(&dir)?;
    let _lock = lock_unchanged(&dir, Some(&old))?;
    let mut new = changed_settings(&old, flags).await?;
    let coordinators = coordinator_addresses(world, &dir, &new, &flags.moved_coordinators)?;
    if flags.moved_coordinators.is_empty() {
        check_coordinator_can_move(world, &dir, &old, &new)?;
    }
    let client: Table = config::read(&dir.client_file())?;
    let original = original_dir(&client).filter(|_| relocate);
    for disk in &mut new.disks {
        let inside = original.as_ref().and_then(|original| disk.strip_prefix(original).ok());
        *disk = inside.map_or_else(|| disk.clone(), |rest| dir.path().join(rest));
    }
    let edit = Edit { old: &old, new: &new, original, coordinators: &coordinators };
    let mut tables = Vec::new();
    for (grant, file) in dir.roles()? {
        let mut role: Table = config::read(&file)?;
        if edit.has_moved() {
            drop(preflight::listen(world, &new.machine, new.listen, &grant).await?);
        }
        edit.role(&grant, &mut role)?;
        tables.push((file, role));
    }
    let mut edited = client.clone();
    edit.client(&mut edited);
    let changed = new != old || edited != client;
    // An interrupted call is repeated in full, because it finds its work in the last two files.
    for (file, table) in &tables {
        dir.store(file, table)?;
    }
    dir.store_settings(&new)?;
    dir.store(&dir.client_file(), &edited)?;
    let changed = update_members_files(world, &dir, &flags.moved_coordinators).await? || changed;
    Ok(Setup { dir, settings: new, changed, adopted: Vec::new() })
}

async fn changed_settings(old: &NodeSettings, flags: &MachineOptions) -> Outcome<NodeSettings> {
    let mut new = old.clone();
    let MachineOptions { advertise, name, domain, port, listen, .. } = flags;
    let has_place = advertise.is_some() || domain.is_some() || port.is_some() || listen.is_some();
    if old.machine.host.is_empty() && has_place {
        return Err(Failure::usage(format!(
            "node {} runs no server, so it has no address or failure domain",
            old.node
        )));
    }
    let machine = &mut new.machine;
    machine.name = name.clone().unwrap_or_else(|| machine.name.clone());
    machine.domain = domain.clone().unwrap_or_else(|| machine.domain.clone());
    machine.port = port.unwrap_or(machine.port);
    if let Some(host) = advertise {
        host.trim_matches(['[', ']']).clone_into(&mut machine.host);
    }
    machine.validate()?;
    if machine.host != old.machine.host {
        let default = plan::default_listen(machine).await?;
        if old.listen.is_unspecified() || old.listen.to_string() == old.machine.host {
            new.listen = default;
        }
    }
    new.listen = listen.unwrap_or(new.listen);
    let (before, after) = (&old.machine, &new.machine);
    let needs_admission = |grant: &&Grant| match grant {
        Grant::Coordinator(_) => (&before.host, before.port) != (&after.host, after.port),
        Grant::Block(_) => before.domain != after.domain,
        _ => false,
    };
    new.pending.extend(old.grants.iter().filter(needs_admission).cloned());
    Ok(new)
}

/// Checks the `moved` coordinators, and adds the node's own.
fn coordinator_addresses(
    world: &World,
    dir: &NodeDir,
    node: &NodeSettings,
    moved: &[Peer],
) -> Outcome<Vec<Peer>> {
    let mut peers = Vec::new();
    let own = Grant::Coordinator(NodeId(node.node));
    if node.grants.contains(&own) {
        peers.push(Peer::new(node.node, node.machine.address_of(&own)?));
    }
    for peer @ Peer { node, address, .. } in moved {
        if let Some(other) = peers.iter().find(|it| it.node == *node && it.address != *address) {
            return Err(Failure::usage(format!(
                "coordinator {node} cannot be at both {} and {address}: check --coordinator, and \
                 on its own machine --advertise and --port",
                other.address
            )));
        }
        let known = members_file::known_coordinators(world, &config::Client::find(dir.path())?);
        if known.iter().chain(&peers).all(|it| it.node != *node) {
            let known = known.iter().map(|it| format!("{}={}", it.node, it.address));
            return Err(Failure::usage(format!(
                "this node knows no coordinator {node}: leave it out; it knows {}",
                known.collect::<Vec<_>>().join(", ")
            )));
        }
        peers.push(peer.clone());
    }
    Ok(peers)
}

/// Enters the `moved` coordinators into the lists that the node's processes have stored. Returns
/// whether any has changed.
async fn update_members_files(world: &World, dir: &NodeDir, moved: &[Peer]) -> Outcome<bool> {
    if moved.is_empty() {
        return Ok(false);
    }
    let mut clients = vec![config::Client::find(dir.path())?];
    for (grant, file) in dir.roles()? {
        let (client, data) = match grant {
            Grant::Coordinator(_) => {
                config::load(&file).map(|it: config::Coordinator| (it.client, it.dir))
            }
            Grant::Block(_) => config::load(&file).map(|it: config::Block| (it.client, it.dir)),
            _ => config::load(&file).map(|it: config::Worker| (it.client, it.scratch)),
        }?;
        clients.push(members_file::stored_in(&client, &data));
    }
    let mut changed = false;
    for client in clients {
        let stored = client::move_stored_coordinators(world, &client, moved).await;
        let file = client.members_file.unwrap_or_default();
        changed |= stored.or_fail(Kind::Failed, || format!("cannot write {}", file.display()))?;
    }
    Ok(changed)
}

/// The others store a coordinator's new address, which needs a majority that can reach each other.
fn check_coordinator_can_move(
    world: &World,
    dir: &NodeDir,
    old: &NodeSettings,
    new: &NodeSettings,
) -> Outcome {
    let has_moved = (&old.machine.host, old.machine.port) != (&new.machine.host, new.machine.port);
    if !has_moved || !old.grants.contains(&Grant::Coordinator(NodeId(old.node))) {
        return Ok(());
    }
    let client = config::Client::find(dir.path())?;
    let members = members_file::load(world, &client).unwrap_or(client.coordinators);
    if members.len() == 2 && members.iter().any(|peer| peer.node == old.node) {
        return Err(Failure::usage(
            "one of two coordinators cannot move unless both get the new address, because the other has no \
             majority to record that: run `plumeria node set` with --coordinator on both machines",
        ));
    }
    Ok(())
}

/// The node directory that has the keys of a client configuration, if that has an absolute path.
fn original_dir(client: &Table) -> Option<PathBuf> {
    let keys = Path::new(client.get("tls")?.get("dir")?.as_str()?);
    keys.parent().filter(|_| keys.is_absolute() && keys.ends_with("tls")).map(Path::to_owned)
}

/// The changes to the configuration files. They keep all other keys.
struct Edit<'a> {
    old: &'a NodeSettings,
    new: &'a NodeSettings,
    /// The directory whose paths become relative.
    original: Option<PathBuf>,
    /// The addresses that replace those of the seeds.
    coordinators: &'a [Peer],
}

impl Edit<'_> {
    fn has_moved(&self) -> bool {
        let place =
            |node: &NodeSettings| (node.machine.host.clone(), node.machine.port, node.listen);
        place(self.old) != place(self.new)
    }

    fn role(&self, grant: &Grant, role: &mut Table) -> Outcome {
        if self.has_moved() {
            role.extend(files::endpoint_table(self.new, grant)?);
        }
        if matches!(grant, Grant::Coordinator(_)) {
            role.insert("domain".to_owned(), self.new.machine.domain.as_str().into());
        }
        for key in ["dir", "fast", "scratch"] {
            self.relocate(role.get_mut(key));
        }
        if let Some(client) = role.get_mut("client").and_then(Value::as_table_mut) {
            self.client(client);
        }
        Ok(())
    }

    fn client(&self, client: &mut Table) {
        self.relocate(client.get_mut("tls").and_then(|tls| tls.get_mut("dir")));
        let seeds = client.get_mut("coordinators").and_then(Value::as_array_mut);
        for seed in seeds.into_iter().flatten().filter_map(Value::as_table_mut) {
            let node = seed.get("node").and_then(Value::as_integer).map(i64::cast_unsigned);
            if let Some(peer) = self.coordinators.iter().find(|peer| Some(peer.node) == node) {
                seed.insert("address".to_owned(), peer.address.to_string().into());
            }
        }
    }

    fn relocate(&self, value: Option<&mut Value>) {
        let (Some(Value::String(path)), Some(original)) = (value, &self.original) else { return };
        if let Ok(rest) = Path::new(path.as_str()).strip_prefix(original) {
            *path = rest.to_string_lossy().into_owned();
        }
    }
}
