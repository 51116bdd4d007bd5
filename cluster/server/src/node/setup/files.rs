//! Generates the client and role configuration files of a node directory.
//!
//! Operators may edit these files. An existing file therefore keeps all its keys, except that it
//! gets the current coordinators.

use std::{collections::BTreeSet, net::SocketAddr, path::Path};

use blockstore::recorded_half;
use client::{config, failure::Outcome};
use nodes::{ClusterSettings, NodeDir, NodeSettings};
use toml::{Table, Value};
use wire::{ClusterId, NodeId, auth::Grant};
use world::World;

/// The coordinator's directory, inside the node directory.
pub(super) const COORDINATOR_DIR: &str = "coordinator";

/// Writes `client.toml` and a file for each server in `new_grants`, and updates the other files. The new
/// block servers get their halves in `fast`.
pub(super) fn write(
    dir: &NodeDir,
    node: &NodeSettings,
    (new_grants, fast): (&BTreeSet<Grant>, Option<&Path>),
    cluster: ClusterId,
    settings: &ClusterSettings,
) -> Outcome {
    let mut client = client_table(dir, cluster, settings);
    client.extend(default_volume(&node.grants).map(|name| ("volume".to_owned(), name.into())));
    let is_new_node = *new_grants == node.grants;
    let update = |table: &mut Table| {
        table.insert("coordinators".to_owned(), client["coordinators"].clone());
    };
    for grant in &node.grants {
        let Some(file) = dir.role_file(grant) else { continue };
        if new_grants.contains(grant) {
            let mut role = role_table(dir, node, grant, settings, fast)?;
            role.insert("client".to_owned(), client.clone().into());
            dir.store(&file, &role)?;
        } else if file.is_file() && !matches!(grant, Grant::Coordinator(_)) {
            // A coordinator has the members in its Raft log.
            let mut role: Table = config::read(&file)?;
            role.get_mut("client").and_then(Value::as_table_mut).map(update);
            dir.store(&file, &role)?;
        }
    }
    let file = dir.client_file();
    let mut table =
        if is_new_node || !file.is_file() { client.clone() } else { config::read(&file)? };
    update(&mut table);
    Ok(dir.store(&file, &table)?)
}

/// Writes the file of a block server that is added to a complete node, with the node's current
/// client configuration.
pub(crate) fn write_block(
    dir: &NodeDir,
    node: &NodeSettings,
    server: NodeId,
    fast: Option<&Path>,
) -> Outcome {
    let grant = Grant::Block(server);
    let mut client: Table = config::read(&dir.client_file())?;
    // A block server keeps its list on its disk.
    client.remove("members_file");
    let mut role = endpoint_table(node, &grant)?;
    role.extend(block_table(dir, node, server, fast));
    role.insert("client".to_owned(), client.into());
    Ok(dir.store(&dir.role_file(&grant).unwrap_or_default(), &role)?)
}

/// The volume of a node that may not use the main one: the first that it may change, if there is one.
fn default_volume(grants: &BTreeSet<Grant>) -> Option<&str> {
    let rights = grants.iter().filter_map(|grant| match grant {
        Grant::Volume(right) => Some(right),
        _ => None,
    });
    let may_use_main = rights.clone().any(|right| right.name == wire::rights::MAIN_VOLUME);
    let first = rights.min_by_key(|right| right.read_only);
    first.filter(|_| !may_use_main).map(|right| right.name.as_str())
}

fn table<const N: usize>(entries: [(&str, Value); N]) -> Table {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

fn number(id: u64) -> Value {
    Value::Integer(id.cast_signed())
}

pub(super) fn path(dir: &NodeDir, path: &Path) -> Value {
    dir.relative(path).to_string_lossy().as_ref().into()
}

fn client_table(dir: &NodeDir, cluster: ClusterId, settings: &ClusterSettings) -> Table {
    let peers = settings.coordinators.iter().map(|(id, address)| {
        table([("node", number(*id)), ("address", address.to_string().into())])
    });
    table([
        ("cluster", cluster.to_string().into()),
        ("lease", humantime::format_duration(settings.lease).to_string().into()),
        ("lock_shards", settings.lock_shards.into()),
        ("coordinators", peers.collect::<Vec<_>>().into()),
        ("tls", table([("dir", path(dir, dir.tls().path()))]).into()),
    ])
}

/// The keys `listen` and `advertise` of the server that `grant` names.
pub(super) fn endpoint_table(node: &NodeSettings, grant: &Grant) -> Outcome<Table> {
    let advertise = node.machine.address_of(grant)?;
    let listen = SocketAddr::new(node.listen, node.machine.port_of(grant).unwrap_or_default());
    Ok(table([("listen", listen.to_string().into()), ("advertise", advertise.to_string().into())]))
}

fn block_table(dir: &NodeDir, node: &NodeSettings, server: NodeId, fast: Option<&Path>) -> Table {
    let mut keys = table([("node", number(server.0))]);
    let disk = node.block_servers().find(|(id, _)| *id == server);
    keys.extend(disk.map(|(_, disk)| ("dir".to_owned(), path(dir, disk))));
    // A used disk keeps the half that it has.
    let used = disk.and_then(|(_, disk)| recorded_half(&*World::real().disk, disk));
    let fast = fast.or(used.as_deref().and_then(Path::parent));
    keys.extend(fast.map(|fast| ("fast".to_owned(), path(dir, fast))));
    keys
}

/// The keys of a role's file, without the `[client]` table.
fn role_table(
    dir: &NodeDir,
    node: &NodeSettings,
    grant: &Grant,
    settings: &ClusterSettings,
    fast: Option<&Path>,
) -> Outcome<Table> {
    let mut role = endpoint_table(node, grant)?;
    match grant {
        Grant::Coordinator(id) => {
            let joining = node.pending.contains(grant);
            let servers: Vec<Value> =
                node.block_servers().filter(|_| !joining).map(|(id, _)| number(id.0)).collect();
            role.extend(table([
                ("node", number(id.0)),
                ("dir", COORDINATOR_DIR.into()),
                ("replicas", settings.replicas.into()),
                ("servers", servers.into()),
                ("domain", node.machine.domain.as_str().into()),
                ("joining", joining.into()),
            ]));
        }
        Grant::Block(id) => role.extend(block_table(dir, node, *id, fast)),
        Grant::Worker(id) => {
            let slots = std::thread::available_parallelism().map_or(1, usize::from);
            role.extend(table([
                ("node", number(id.0)),
                ("scratch", "worker".into()),
                ("slots", number(slots.div_ceil(2) as u64)),
            ]));
        }
        _ => {}
    }
    Ok(role)
}
