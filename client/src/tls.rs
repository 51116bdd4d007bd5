//! Applies the `[tls]` table of the client configuration to this process.

pub mod renewal;

use nodes::NodeDir;
use parking_lot::Mutex;
use wire::{ClusterId, Identity, NodeId, Role, tls::Credentials};
use world::World;

use crate::{
    config::{Client, Tls},
    failure::{Failure, Kind, OrFail as _, Outcome},
};

/// The file of a node directory with the last known addresses of host names.
const KNOWN_HOSTS_FILE: &str = "resolved-hosts";

/// Secures `world` and all its clones if `client` has a `[tls]` table. Later calls only check the
/// cluster. `world` must come from [`wire::tls::deferred`].
pub fn enable(world: &World, client: &Client) -> Outcome {
    static ENABLING: Mutex<()> = Mutex::new(());
    let Some(config) = &client.tls else { return Ok(()) };
    let _enabling = ENABLING.lock();
    if let Some(credentials) = wire::tls::credentials(world) {
        return check_cluster(&credentials, config, client);
    }
    let cannot = || format!("cannot load the TLS credentials in {}", config.dir.display());
    // A daemon may change its working directory before it reloads the files.
    let dir = std::path::absolute(&config.dir).or_fail(Kind::Usage, cannot)?;
    if lacks_key_access(client) {
        return Err(Failure::usage(format!(
            "this command needs the node's key in {}, which this user may not read: run it as \
             root. Other users can run `versions`, `undelete`, `usage`, `mr`, `quota get` and \
             `info` on a mount of this machine",
            dir.display()
        )));
    }
    let credentials = Credentials::load(world, &dir, config.mode).or_fail(Kind::Usage, cannot)?;
    check_cluster(&credentials, config, client)?;
    // The renewal is the first connection of a node's process.
    if let Some(node) = dir.parent().filter(|node| NodeDir::new(world, node).is_claimed()) {
        world::keep_known_hosts_in(&node.join(KNOWN_HOSTS_FILE));
    }
    renewal::start(world, client, &credentials, &dir)?;
    credentials.watch_files(world);
    Ok(())
}

/// Whether `client` has a key that this user may not read.
pub fn lacks_key_access(client: &Client) -> bool {
    let is_denied = |tls: &Tls| {
        let key = tls.dir.join(wire::tls::KEY_FILE);
        let opened = std::fs::OpenOptions::new().read(true).open(key);
        opened.is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
    };
    client.tls.as_ref().is_some_and(is_denied)
}

/// Calls [`enable`], and checks that the certificate allows this process to be `node` of `role`.
pub fn enable_as(world: &World, client: &Client, role: Role, node: u64) -> Outcome {
    enable(world, client)?;
    let (Some(config), Some(credentials)) = (&client.tls, wire::tls::credentials(world)) else {
        return Ok(());
    };
    let principal = credentials.principal();
    if principal.covers(Identity::new(ClusterId(client.cluster), NodeId(node), role)) {
        return Ok(());
    }
    let needed = match role {
        Role::Mount => "mount or mount-ro".to_owned(),
        _ => format!("{role}:{node}"),
    };
    Err(Failure::usage(format!(
        "the certificate in {} is that of {principal}: this command needs one with the role \
         {needed}",
        config.dir.display()
    )))
}

fn check_cluster(credentials: &Credentials, config: &Tls, client: &Client) -> Outcome {
    let (certified, configured) = (credentials.principal().cluster, ClusterId(client.cluster));
    if certified == configured {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "the certificate in {} is for cluster {certified}, but the configuration is for cluster \
         {configured}: check `tls.dir` and `cluster`",
        config.dir.display()
    )))
}
