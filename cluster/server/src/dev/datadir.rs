//! The data directory of `plumeria dev`: its layout, its format version and cluster ID, and the
//! lock that excludes a second process.

use std::{
    fs::Permissions,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use client::{
    config::{self, Client, Peer},
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use serde::{Deserialize, Serialize};
use world::{Address, File, OpenMode, World};

/// The layout version that this program reads and writes.
const FORMAT: u32 = 1;
/// The initial number of block servers in a `dev` cluster.
const SERVERS: u64 = 3;
/// The number of MapReduce workers in a `dev` cluster.
const WORKERS: u64 = 2;
/// The minimum lease time. Renewals, sent every third of a lease, must succeed on a busy machine.
const MIN_LEASE: Duration = Duration::from_secs(2);
/// A Unix socket's path must fit in the kernel's 108 bytes.
const SOCKET_PATH_MAX: usize = 100;

/// The contents of `DIR/plumeria.toml`. Only `replicas` can change after the directory is created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layout {
    /// The layout version.
    pub format: u32,
    /// The cluster ID.
    #[serde(with = "config::hex")]
    pub cluster: u128,
    /// The number of coordinators.
    pub coordinators: u8,
    /// The number of replicas of each block.
    pub replicas: u8,
    /// The session lease time.
    #[serde(with = "config::duration")]
    pub lease: Duration,
    /// The number of lock shards.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub lock_shards: u32,
}

const fn one() -> u32 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_one(shards: &u32) -> bool {
    *shards == 1
}

/// What the caller asks of a data directory. A setting that is `None` keeps its stored or default value.
#[derive(Debug, Default)]
pub struct Options {
    /// The directory.
    pub dir: PathBuf,
    /// The number of coordinators.
    pub coordinators: Option<u8>,
    /// The number of replicas of each block.
    pub replicas: Option<u8>,
    /// The session lease time.
    pub lease: Option<Duration>,
    /// The number of lock shards.
    pub lock_shards: Option<u32>,
    /// Each role runs in its own process.
    pub processes: bool,
}

/// A data directory, locked by this process until it is dropped.
pub struct DataDir {
    /// The canonical path.
    pub root: PathBuf,
    /// The stored settings.
    pub layout: Layout,
    /// The directory of the Unix sockets.
    sockets: PathBuf,
    _lock: Arc<dyn File>,
}

impl DataDir {
    /// Opens the data directory of `dev`, and creates it if it does not exist.
    pub fn open(world: &World, options: &Options) -> Outcome<Self> {
        let dir_path = &options.dir;
        let context =
            |action: &str| format!("cannot {action} the data directory {}", dir_path.display());
        reject_foreign_directory(dir_path)?;
        if !dir_path.join("plumeria.toml").is_file() {
            crate::nesting::check_outside(world, dir_path)?;
        }
        if options.processes
            && std::path::absolute(dir_path).is_ok_and(|path| path.to_str().is_none())
        {
            return Err(Failure::usage(format!(
                "--processes writes the path {} into TOML files, so it must be valid UTF-8: \
                 rename the directory or omit the flag",
                dir_path.display()
            )));
        }
        world
            .disk
            .create_dir_all(&dir_path.join("run"))
            .or_fail(Kind::Failed, || context("create"))?;
        let root = dir_path.canonicalize().or_fail(Kind::Failed, || context("open"))?;
        let lock = lock(world, &root)?;
        // The files below `run` need space before any server starts. A server reports its own failure.
        for server in servers(&root) {
            let dir = root.join(format!("block-{server}"));
            let _ = blockstore::release_ballast_if_full(&*world.disk, &dir);
        }
        let file = root.join("plumeria.toml");
        let is_new = !file.is_file();
        let layout = if is_new {
            let layout = Layout::new(world, options)?;
            let text = toml::to_string(&layout)
                .or_fail(Kind::Failed, || context("encode the layout of"))?;
            world
                .disk
                .replace(&file, text.as_bytes())
                .or_fail(Kind::Failed, || context("write to"))?;
            layout
        } else {
            let layout = read_layout(&file)?;
            layout.check(options)?;
            layout
        };
        make_private(&root, is_new);
        let sockets = socket_dir(&root, layout.cluster)?;
        Ok(Self { root, layout, sockets, _lock: lock })
    }

    /// Opens `dir` if it is the data directory of a `dev` cluster that is not running.
    pub(crate) fn open_stopped(world: &World, dir: &Path) -> Outcome<Option<Self>> {
        let file = dir.join("plumeria.toml");
        if !file.is_file() || in_use(world, dir) {
            return Ok(None);
        }
        let root = dir.canonicalize();
        let root = root.or_fail(Kind::Failed, || format!("cannot open {}", dir.display()))?;
        let (lock, layout) = (lock(world, &root)?, read_layout(&file)?);
        let sockets = socket_dir(&root, layout.cluster)?;
        Ok(Some(Self { root, layout, sockets, _lock: lock }))
    }

    /// The directory of pid files, logs, sockets and generated configuration.
    pub fn run(&self) -> PathBuf {
        self.root.join("run")
    }

    /// The client configuration file. It also identifies the cluster in the kernel's mount table.
    pub(crate) fn client_file(&self) -> PathBuf {
        self.run().join("client.toml")
    }

    fn socket(&self, role: &str, node: u64) -> Address {
        Address::Unix(self.sockets.join(format!("{role}{node}.sock")))
    }

    /// The client configuration.
    pub fn client(&self) -> Client {
        let peers = |role: &str, nodes: &mut dyn Iterator<Item = u64>| -> Vec<Peer> {
            nodes.map(|node| Peer::new(node, self.socket(role, node))).collect()
        };
        let coordinators = peers("c", &mut (1..=u64::from(self.layout.coordinators)));
        let mut client = Client::new(self.layout.cluster, coordinators);
        client.lease = self.layout.lease;
        client.lock_shards = self.layout.lock_shards;
        client.workers = peers("w", &mut (21..21 + WORKERS));
        client
    }

    /// The coordinators' configurations.
    pub(crate) fn coordinators(&self) -> Vec<config::Coordinator> {
        let client = self.client();

        let to_config = |peer: &Peer| {
            let dir = self.root.join(format!("coordinator-{}", peer.node));
            config::Coordinator::new(
                peer.node,
                dir,
                self.layout.replicas,
                initial_servers(),
                client.clone(),
            )
        };
        client.coordinators.iter().map(to_config).collect()
    }

    /// The block servers' configurations.
    pub fn blocks(&self) -> Vec<config::Block> {
        let client = self.client();
        let to_config = |node: u64| {
            let dir = self.root.join(format!("block-{node}"));
            config::Block::new(node, dir, self.socket("b", node), client.clone())
        };
        servers(&self.root).into_iter().map(to_config).collect()
    }

    /// The workers' configurations.
    pub(crate) fn workers(&self) -> Vec<config::Worker> {
        let client = self.client();
        let to_config = |peer: &Peer| {
            let scratch = self.root.join(format!("worker-{}", peer.node));
            config::Worker::new(peer.node, scratch, client.clone())
        };
        client.workers.iter().map(to_config).collect()
    }
}

impl Layout {
    fn new(world: &World, options: &Options) -> Outcome<Self> {
        let mut id = [0; 16];
        world.rng().fill(&mut id);
        let layout = Self {
            format: FORMAT,
            cluster: u128::from_le_bytes(id),
            coordinators: options.coordinators.unwrap_or(1),
            replicas: options.replicas.unwrap_or(3),
            lease: options.lease.unwrap_or(Duration::from_secs(30)),
            lock_shards: options.lock_shards.unwrap_or(1),
        };
        if ![1, 3, 5].contains(&layout.coordinators) {
            return Err(Failure::usage("--coordinators must be 1, 3 or 5"));
        }
        if !(1..=SERVERS).contains(&u64::from(layout.replicas)) {
            return Err(Failure::usage(
                "--replicas must be 1, 2 or 3, because `dev` runs three block servers",
            ));
        }
        if !(1..=lockservice::Shard::MAX_COUNT).contains(&layout.lock_shards) {
            let max = lockservice::Shard::MAX_COUNT;
            return Err(Failure::usage(format!("--lock-shards must be between 1 and {max}")));
        }
        if layout.lease < MIN_LEASE {
            return Err(Failure::usage("--lease must be at least 2s"));
        }
        Ok(layout)
    }

    /// Rejects flags that contradict the settings that were fixed when the directory was created.
    fn check(&self, options: &Options) -> Outcome {
        let fixed = [
            (
                "--coordinators",
                options.coordinators.is_none_or(|n| n == self.coordinators),
                self.coordinators.to_string(),
            ),
            (
                "--replicas",
                options.replicas.is_none_or(|n| n == self.replicas),
                self.replicas.to_string(),
            ),
            (
                "--lease",
                options.lease.is_none_or(|d| d == self.lease),
                humantime::format_duration(self.lease).to_string(),
            ),
        ];
        let shards = (
            "--lock-shards",
            options.lock_shards.is_none_or(|n| n == self.lock_shards),
            self.lock_shards.to_string(),
        );
        for (flag, same, value) in fixed.into_iter().chain([shards]) {
            if !same {
                let dir = options.dir.display();
                return Err(Failure::usage(format!(
                    "{dir} was created with {flag} {value}, which this flag cannot change: \
                     omit the flag or use another directory"
                )));
            }
        }
        Ok(())
    }
}

/// The node IDs of the initial block servers.
fn initial_servers() -> Vec<u64> {
    (11..11 + SERVERS).collect()
}

/// The contents of `DIR/servers.toml`, which exists once a block server was added or removed.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Servers {
    servers: Vec<u64>,
}

/// The node IDs of the block servers that `dev` runs on `root`.
fn servers(root: &Path) -> Vec<u64> {
    match config::read::<Servers>(&root.join("servers.toml")) {
        Ok(Servers { servers }) => servers,
        Err(_) => initial_servers(),
    }
}

/// If `cluster` is a data directory of `dev`, records whether `dev` should run `server`. Returns
/// whether it is such a directory.
pub fn record_server(cluster: &Path, server: u64, present: bool) -> Outcome<bool> {
    if read_layout(&cluster.join("plumeria.toml")).is_err() {
        return Ok(false);
    }
    let mut all = servers(cluster);
    all.retain(|other| *other != server);
    if present {
        all.push(server);
    }
    all.sort_unstable();
    config::write(&cluster.join("servers.toml"), &Servers { servers: all })?;
    Ok(true)
}

/// If `cluster` is a data directory of `dev`, records the new number of replicas.
pub fn record_replicas(cluster: &Path, copies: u8) -> Outcome {
    let file = cluster.join("plumeria.toml");
    if !file.is_file() {
        return Ok(());
    }
    let layout = Layout { replicas: copies, ..read_layout(&file)? };
    config::write(&file, &layout)
}

fn read_layout(file: &Path) -> Outcome<Layout> {
    #[derive(Deserialize)]
    struct Version {
        format: u32,
    }
    let Version { format } = config::read(file)?;
    if format != FORMAT {
        let message = format!(
            "{} has format version {format}, but this program reads version {FORMAT}: use the \
             release that created it; nothing was changed",
            file.parent().unwrap_or(file).display()
        );
        return Err(Failure::usage(message));
    }
    config::read(file)
}

/// Rejects a non-empty directory that is not a data directory.
fn reject_foreign_directory(dir: &Path) -> Outcome {
    if !dir.exists() || dir.join("plumeria.toml").is_file() {
        return Ok(());
    }
    let shown = dir.display();
    let entries = std::fs::read_dir(dir)
        .or_fail(Kind::Usage, || format!("cannot read {shown} as a directory"))?;
    // An interrupted first start leaves these two, and both are empty.
    let is_leftover = |entry: std::fs::DirEntry| match entry.file_name().to_str() {
        Some("run") => entry.path().read_dir().is_ok_and(|mut names| names.next().is_none()),
        Some("lock") => entry.metadata().is_ok_and(|found| found.len() == 0),
        _ => false,
    };
    if !entries.filter_map(Result::ok).all(is_leftover) {
        return Err(Failure::usage(format!(
            "{shown} is neither empty nor a Plumeria data directory: choose another one"
        )));
    }
    Ok(())
}

/// Closes the data directory to other users: it holds the bytes of every file, whatever the file's
/// mode. Group access that the owner granted to an existing private directory is kept.
fn make_private(root: &Path, is_new: bool) {
    let is_open = root.metadata().is_ok_and(|found| found.permissions().mode() & 0o007 != 0);
    if (is_new || is_open)
        && let Err(error) = std::fs::set_permissions(root, Permissions::from_mode(0o700))
    {
        tracing::warn!(?root, %error, "cannot make the data directory private; other users may read it");
    }
}

fn lock(world: &World, root: &Path) -> Outcome<Arc<dyn File>> {
    let path = root.join("lock");
    let file = world
        .disk
        .open(&path, OpenMode::Create)
        .or_fail(Kind::Failed, || format!("cannot open {}", path.display()))?;
    file.lock().or_fail(Kind::Failed, || {
        let dir = world::shell::quoted(root);
        format!("{dir} is in use by another process: stop it with `plumeria stop {dir}`")
    })?;
    Ok(file)
}

/// Whether a process holds the lock on the data directory.
pub fn in_use(world: &World, root: &Path) -> bool {
    match world.disk.open(&root.join("lock"), OpenMode::Write) {
        Ok(file) => file.lock().is_err(),
        Err(_) => false,
    }
}

/// The directory for sockets: `DIR/run`, or a temporary directory if that path is too long for a
/// socket or is not UTF-8 and so cannot appear in the client configuration.
fn socket_dir(root: &Path, cluster: u128) -> Outcome<PathBuf> {
    let run = root.join("run");
    if run.join("c1.sock").as_os_str().len() + 4 <= SOCKET_PATH_MAX && run.to_str().is_some() {
        return Ok(run);
    }
    let short = std::env::temp_dir().join(format!("plumeria-{cluster:032x}"));
    std::fs::create_dir_all(&short)
        .or_fail(Kind::Failed, || format!("cannot create {}", short.display()))?;
    // Only the owner may connect, as with the data directory itself.
    let mode = Permissions::from_mode(0o700);
    std::fs::set_permissions(&short, mode)
        .or_fail(Kind::Failed, || format!("cannot set the permissions of {}", short.display()))?;
    Ok(short)
}
