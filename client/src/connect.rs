//! Assembles a client from a clerk, a virtual disk and a file system, and formats a new volume.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use blockstore::{
    Fence, VirtualDisk,
    client::{Client, ClientConfig},
    quorum::Quorum,
    snapshot::{Catalog, Command, MAIN_VOLUME, VolumeCommand},
};
use fs::{
    Fs, Recovery,
    layout::geometry::{LOCK_INODES, LOCK_VOLUME},
    mkfs::Root,
};
use lockservice::{Clerk, Locks as _, Mode, Name, Span, clerk, message::Kind};
use wire::rights::Access;
use world::{Task, Time, World};

use crate::{
    cluster::{Cluster, open_volume},
    error::{Context as _, Error, map_error},
    hooks::{Hooks, NoHooks, SnapshotCache},
    outage::OutagePolicy,
    status::{self, abort_if_suspended},
    volume,
    volume_ref::VolumeRef,
};

/// An inode lock that has not been used for this long is released.
const IDLE_LOCK_TIMEOUT: Duration = Duration::from_secs(3600);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

const READ_ONLY_CERTIFICATE: &str = "this node's certificate does not allow changing this volume: \
    mount with `-o ro`, or join with a token for the role `mount` and for the volume";
const READ_ONLY_AND_UNFORMATTED: &str = "the volume has no file system yet, and this node's \
    certificate allows only reading: first mount it on a node that may write";

/// The settings of a client.
#[derive(Clone)]
pub struct Config {
    /// The client's identity at the lock service.
    pub session: clerk::Config,
    /// This client's host, as it appears in block server addresses. Reads prefer replicas there.
    pub local_host: Option<String>,
    /// The settings of the file system.
    pub fs: fs::Config,
    /// The owner name of the temporary session that formats a new volume.
    pub format_owner: String,
    /// The owner and mode of the root directory, if this client formats the volume.
    pub root: Root,
    /// The limit for each step of connecting: opening the session, opening the virtual disk, and
    /// formatting the volume and starting the file system.
    pub timeout: Duration,
}

/// Opens connections to one cluster with one set of settings.
#[derive(Clone)]
pub struct Connector {
    pub(crate) world: World,
    pub(crate) cluster: Cluster,
    pub(crate) config: Config,
    pub(crate) hooks: Arc<dyn Hooks>,
    pub(crate) volume: VolumeRef,
    uses_loans: bool,
    quorum: Option<Quorum>,
    pub(crate) outage_policy: Option<OutagePolicy>,
    /// The client through which the snapshots below `.snapshots` are read, while one is open.
    pub(crate) snapshot_reader: Arc<parking_lot::Mutex<Weak<Client>>>,
    pub(crate) snapshot_cache: Option<Arc<dyn SnapshotCache>>,
    /// Whether `.snapshots` names the snapshots by their times, in the form of Windows.
    pub(crate) lists_previous_versions: bool,
    /// The time from which the next snapshot before an undelete may be tried. Locked during an attempt.
    pub(crate) undo_turn: Arc<tokio::sync::Mutex<Time>>,
}

impl Connector {
    /// A connector for the main volume, without hooks.
    #[must_use]
    pub fn new(world: World, cluster: Cluster, config: Config) -> Self {
        let (hooks, volume) = (Arc::new(NoHooks), VolumeRef::main());
        Self {
            world,
            cluster,
            config,
            hooks,
            volume,
            uses_loans: true,
            quorum: Some(Quorum::default()),
            outage_policy: None,
            snapshot_reader: Arc::default(),
            snapshot_cache: None,
            lists_previous_versions: false,
            undo_turn: Arc::default(),
        }
    }

    /// Calls `hooks` in every connection attempt, including reconnections.
    #[must_use]
    pub fn with_hooks(self, hooks: Arc<dyn Hooks>) -> Self {
        Self { hooks, ..self }
    }

    /// Sets whether the file system gives and takes loans; see [`Fs::disable_loans`].
    #[must_use]
    pub fn with_loans(self, uses_loans: bool) -> Self {
        Self { uses_loans, ..self }
    }

    /// Sets the quorum on which the journal commits. With `None`, it commits through its chain.
    #[must_use]
    pub fn with_journal_quorum(self, quorum: Option<Quorum>) -> Self {
        Self { quorum, ..self }
    }

    /// Sets whether file systems wait through outages. Without a policy, which is the default, a
    /// session ends with its lease and calls fail after [`fs::Config::patience`]. Tools never wait.
    #[must_use]
    pub fn with_outage_policy(self, outage_policy: Option<OutagePolicy>) -> Self {
        Self { outage_policy, snapshot_reader: Arc::default(), ..self }
    }

    /// Sets [`fs::Config::saves_when_idle`].
    #[must_use]
    pub const fn with_idle_saving(mut self, is_on: bool) -> Self {
        self.config.fs.saves_when_idle = is_on;
        self
    }

    /// Sets the owner and mode of the root directory, if this client formats the volume.
    #[must_use]
    pub fn with_root(mut self, root: Root) -> Self {
        self.config.root = root;
        self
    }

    /// Works on `volume` instead.
    #[must_use]
    pub fn with_volume(self, volume: VolumeRef) -> Self {
        Self { volume, snapshot_reader: Arc::default(), ..self }
    }

    /// Works on the volume `name` instead. Looking up the main volume sends no request.
    ///
    /// # Errors
    /// [`Error::Refused`] if there is no such volume.
    /// [`Error::Unreachable`] if no coordinator answers.
    pub async fn on_volume(self, name: &str) -> Result<Self, Error> {
        let catalog = if name == MAIN_VOLUME { Arc::default() } else { self.catalog().await? };
        Ok(self.with_volume(VolumeRef::find(&catalog, name)?))
    }

    /// The volume that this connector works on.
    #[must_use]
    pub const fn volume(&self) -> &VolumeRef {
        &self.volume
    }

    /// The current catalog of volumes and snapshots.
    ///
    /// # Errors
    /// If no coordinator answers.
    pub async fn catalog(&self) -> Result<Arc<Catalog>, Error> {
        let deadline = self.world.clock.now() + self.config.timeout;
        self.cluster.map.catalog(deadline).await.map_err(map_error)
    }

    /// Changes the volume or its snapshots.
    ///
    /// # Errors
    /// [`Error::Refused`] if the change is not allowed.
    /// [`Error::Unreachable`] if no coordinator answers.
    pub async fn change_catalog(&self, command: Command) -> Result<Arc<Catalog>, Error> {
        let deadline = self.world.clock.now() + self.config.timeout;
        let is_deletion = matches!(command, Command::Delete { .. });
        let changed = self.cluster.map.snapshot(self.volume.handle, command, deadline).await;
        if is_deletion && changed.is_ok() {
            self.wait_for_cached_lists().await;
        }
        changed.map_err(map_error)
    }

    /// Opens a temporary session and the volume's disk, without a file system. The caller attaches
    /// a holder, and closes the session.
    ///
    /// # Errors
    /// The step that failed or timed out.
    pub async fn open_tool(&self) -> Result<(Arc<Clerk>, Arc<Client>), Error> {
        self.open_tool_with(clerk::Config { replace: false, ..self.config.session.clone() }).await
    }

    /// As [`Self::open_tool`], for an [internal](fs::clients) session. With `replace`, ends the
    /// earlier sessions of the same owner without waiting for their leases.
    pub(crate) async fn open_internal_tool(
        &self,
        replace: bool,
    ) -> Result<(Arc<Clerk>, Arc<Client>), Error> {
        let session = clerk::Config { replace, ..self.config.session.clone() };
        let (clerk, disk) = self.open_tool_with(session).await?;
        let marked = fs::clients::mark_internal(&*clerk).await.inspect_err(|_| clerk.abandon());
        marked.or_failed("cannot open a session").map(|()| (clerk, disk))
    }

    #[world::compile_once]
    pub(crate) async fn open_tool_with(
        &self,
        session: clerk::Config,
    ) -> Result<(Arc<Clerk>, Arc<Client>), Error> {
        let session = clerk::Config { kind: Kind::Tool, ..session };
        self.require_access(Access::ReadOnly)?;
        let clerk = self.open_session(session).await?;
        let config = ClientConfig { deadline: self.config.timeout, ..self.disk_config(&clerk) };
        let disk = self.open_client(config).await.inspect_err(|_| clerk.abandon())?;
        Ok((clerk, disk))
    }

    /// Opens a session and starts a file system under it. Formats the volume if it is new.
    ///
    /// # Errors
    /// [`Error::Refused`] if the volume map is suspended, the volume has lost its superblock, or
    /// this node's certificate does not allow the access; otherwise the step that failed or timed out.
    #[world::compile_once]
    pub async fn connect(&self) -> Result<Connection, Error> {
        self.volume.require_file_system()?;
        self.require_access(Access::ReadOnly)?;
        let (world, map) = (&self.world, &self.cluster.map);
        let open = self.open_session(self.config.session.clone());
        let clerk = abort_if_suspended(world, map, open).await?;
        let (disk, deadline) = abort_if_suspended(world, map, self.open_volume(&clerk)).await?;
        let fs = Fs::new(world.clone(), disk.clone(), clerk.clone(), self.config.fs.clone());
        fs.show_snapshots(Arc::new(self.clone()));
        if !self.uses_loans {
            fs.disable_loans();
        }
        if let Some(quorum) = self.quorum {
            fs.use_journal_quorum(quorum);
        }
        let recovery = Recovery::new(world.clone(), disk.clone());
        let holder = self.hooks.wrap_holder(fs.clone());
        clerk.attach(holder, Some(self.hooks.wrap_recoverer(clerk.session(), recovery)));
        let start = async {
            let context = "cannot start the file system";
            world.until(deadline, fs.start()).await.or_unreachable(context)?.or_failed(context)
        };
        abort_if_suspended(world, map, start).await.inspect_err(|_| clerk.abandon())?;
        if let Some(policy) = self.outage_policy {
            clerk.outlast_outages(policy.retention);
            fs.set_outage_timeout(policy.timeout);
        }
        // The file system requests an inode lock before every use, so it can lose unused ones.
        let first = Name::new(LOCK_INODES, 0, 0);
        if let Some(inodes) = Span::new(first, Name::new(LOCK_INODES + 1, 0, 0)) {
            clerk.release_idle_locks(IDLE_LOCK_TIMEOUT, inodes);
            if self.outage_policy.is_some_and(|policy| !policy.retention.is_zero()) {
                clerk.allow_forfeiture(inodes);
            }
        }
        let hook_task = self.hooks.connected(&clerk, &disk, &fs).await;
        Ok(Connection { fs, clerk, hook_task })
    }

    /// Opens the disk of a formatted volume. Also returns the deadline of the connection attempt.
    async fn open_volume(&self, clerk: &Clerk) -> Result<(Arc<dyn VirtualDisk>, Time), Error> {
        let opened = self.open_formatted_disk(clerk).await;
        if matches!(opened, Err(Error::Refused(_) | Error::Failed { .. })) {
            // The session has written nothing. If closing fails, it expires with its lease.
            let deadline = self.world.clock.now() + self.config.timeout;
            let _ = self.world.until(deadline, clerk.close()).await;
        }
        opened
    }

    async fn open_formatted_disk(
        &self,
        clerk: &Clerk,
    ) -> Result<(Arc<dyn VirtualDisk>, Time), Error> {
        let is_read_only = clerk.session().is_read_only();
        if is_read_only && !self.config.fs.read_only {
            return Err(Error::Refused(READ_ONLY_CERTIFICATE.to_owned()));
        }
        let disk = self.open_disk(clerk, self.config.local_host.clone()).await?;
        let deadline = self.world.clock.now() + self.config.timeout;
        if is_read_only {
            let is_blank = self.world.until(deadline, volume::is_blank(&disk)).await;
            if is_blank.or_unreachable("cannot read the volume")?? {
                return Err(Error::Refused(READ_ONLY_AND_UNFORMATTED.to_owned()));
            }
            return Ok((disk, deadline));
        }
        match self.world.until(deadline, self.ensure_formatted(&disk, deadline)).await {
            Ok(formatted) => formatted.map(|()| (disk, deadline)),
            Err(timeout) => {
                let context = status::explain_timeout(&self.world, &self.cluster.map).await;
                Err(timeout).or_unreachable(&context)
            }
        }
    }

    #[world::compile_once]
    pub(crate) async fn open_session(&self, config: clerk::Config) -> Result<Arc<Clerk>, Error> {
        let deadline = self.world.clock.now() + self.config.timeout;
        let config = clerk::Config { owner: self.volume.owner(&config.owner), ..config };
        let open = self.cluster.open_session_until(&self.world, config, deadline);
        open.await.inspect(|clerk| self.hooks.session_opened(clerk))
    }

    fn disk_config(&self, clerk: &Clerk) -> ClientConfig {
        ClientConfig { volume: self.volume.handle, ..ClientConfig::new(Fence(clerk.session().0)) }
    }

    pub(crate) async fn open_client(&self, config: ClientConfig) -> Result<Arc<Client>, Error> {
        self.require_access(Access::ReadOnly)?;
        open_volume(&self.world, &self.cluster.map, &self.cluster.block_servers, config).await
    }

    async fn open_disk(
        &self,
        clerk: &Clerk,
        local_host: Option<String>,
    ) -> Result<Arc<dyn VirtualDisk>, Error> {
        let mut config = ClientConfig { near: local_host, ..self.disk_config(clerk) };
        if self.outage_policy.is_some() {
            // Calls have their own deadlines, and write-back must not give up.
            config.deadline = Duration::MAX;
        }
        let open = self.open_client(config);
        let disk = self.world.until(self.world.clock.now() + self.config.timeout, open).await;
        let disk = disk.or_unreachable("cannot open the virtual disk")??;
        Ok(self.hooks.wrap_disk(clerk.session(), disk))
    }

    /// Formats the volume if it is new, and records in the map that it has a file system.
    #[world::compile_once]
    async fn ensure_formatted(
        &self,
        disk: &Arc<dyn VirtualDisk>,
        deadline: Time,
    ) -> Result<(), Error> {
        let map = &self.cluster.map;
        if volume::is_blank(disk).await? {
            status::wait_for_servers(&self.world, map, deadline).await?;
            self.format(deadline).await?;
        }
        self.mark_formatted(deadline).await
    }

    /// Records in the map that the volume must never be formatted.
    pub(crate) async fn mark_formatted(&self, deadline: Time) -> Result<(), Error> {
        if !self.volume.is_main() {
            return self
                .change_catalog(Command::Volume(VolumeCommand::MarkFormatted))
                .await
                .map(drop);
        }
        let marked = self.cluster.map.mark_formatted(deadline).await;
        marked.or_unreachable("cannot record that the volume is formatted")
    }

    /// Formats a new volume under the volume lock. The clients of a new cluster start concurrently:
    /// the first to get the lock formats, and the others find a superblock.
    async fn format(&self, deadline: Time) -> Result<(), Error> {
        let context = "cannot format the volume";
        let config = clerk::Config {
            owner: self.config.format_owner.clone(),
            kind: Kind::Tool,
            replace: false,
            ..self.config.session.clone()
        };
        let clerk = self.open_session(config).await?;
        clerk.attach(Arc::new(clerk::NoopHolder), None);
        let lock = Span::one(Name::new(LOCK_VOLUME, 0, 0));
        let pin = clerk.acquire(lock, lock, Mode::Exclusive).await.or_failed(context)?;
        let disk = self.open_disk(&clerk, None).await?;
        let formattable =
            volume::check_formattable(&self.cluster.map, &self.volume, &disk, deadline).await;
        if formattable.is_ok() {
            fs::mkfs::format(&self.world, &disk, self.config.root).await.or_failed(context)?;
            disk.flush().await.or_failed(context)?;
        }
        drop(pin);
        formattable.and(clerk.close().await.or_failed(context))
    }

    /// Makes its file systems read snapshots through `cache`.
    #[must_use]
    pub fn with_snapshot_cache(mut self, cache: Arc<dyn SnapshotCache>) -> Connector {
        self.snapshot_cache = Some(cache);
        self
    }

    /// If `is_on`, makes `.snapshots` name each snapshot `@GMT-YYYY.MM.DD-hh.mm.ss`, by its creation time.
    #[must_use]
    pub fn with_previous_versions(mut self, is_on: bool) -> Connector {
        self.lists_previous_versions = is_on;
        self
    }
}

/// A started file system and its session.
///
/// The clerk and the file system reference each other, so dropping a connection does not end the
/// session. Call [`close`](Self::close), [`abandon`](Self::abandon) or [`detach`](Self::detach).
pub struct Connection {
    fs: Arc<Fs>,
    clerk: Arc<Clerk>,
    /// The task that [`Hooks::connected`] returned.
    hook_task: Option<Task>,
}

impl Connection {
    pub(crate) const fn without_hook(fs: Arc<Fs>, clerk: Arc<Clerk>) -> Self {
        Self { fs, clerk, hook_task: None }
    }

    /// The file system.
    #[must_use]
    pub const fn fs(&self) -> &Arc<Fs> {
        &self.fs
    }

    /// The clerk of the session.
    #[must_use]
    pub const fn clerk(&self) -> &Arc<Clerk> {
        &self.clerk
    }

    /// Writes everything back and closes the session.
    ///
    /// # Errors
    /// [`Error::Failed`] if write-back fails or times out. The session is then abandoned.
    pub async fn close(self, world: &World, timeout: Duration) -> Result<(), Error> {
        self.abort_hook_task();
        let context = "cannot write everything back";
        let closed = world.until(world.clock.now() + timeout, self.fs.close()).await;
        let closed = closed.or_failed(context).and_then(|closed| closed.or_failed(context));
        closed.inspect_err(|_| self.clerk.abandon())
    }

    /// Waits until the file system has failed. One that a revert or a deletion has stopped closes its
    /// session, which gets up to `timeout`: the command would otherwise wait for the lease to end.
    pub async fn wait_until_failed(&self, world: &World, timeout: Duration) {
        let may_be_closing = self.fs.wait_until_failed().await;
        let deadline = world.clock.now() + timeout;
        while may_be_closing && world.clock.now() < self.clerk.valid_until().min(deadline) {
            world.clock.sleep(CLOSE_POLL_INTERVAL).await;
        }
    }

    /// Stops using the session without write-back, as a crash would.
    pub fn abandon(self) {
        self.abort_hook_task();
        self.clerk.abandon();
    }

    /// Releases a connection whose file system is closed by another owner, such as a mount.
    pub fn detach(self) {
        self.abort_hook_task();
    }

    fn abort_hook_task(&self) {
        self.hook_task.iter().for_each(Task::abort);
    }
}
