//! The mount role: serves a connection's file system to the kernel, runs the watchdog, and
//! reconnects after a lost session.

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use client::{
    Connection, Frontend, Outgoing,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Access,
};
use fs::Fs;
use futures_util::FutureExt as _;
use lockservice::{Locks as _, Registry};
use monitor::Reporter;
use mount::Mount;
use parking_lot::Mutex;
use runtime::{
    reporting,
    session::{ClientIdentity, client_report},
    signals::Shutdown,
};
use world::{Task, World, background};

use super::{
    Plan,
    attachment::Attachment,
    crash::{OwnRecord, Records},
    disk_cache::DiskCache,
    handover::{
        incoming::{Incoming, Predecessor},
        message::{Content, Subject},
        outgoing::{Listener, Switched},
        supervision::Supervision,
    },
    kernel_monitor::FuseMonitor,
    unsaved::LocalCopies,
    watchdog,
};

/// After a shutdown signal, write-back gets this long. The local copies of the rest get the other half
/// of the time after which systemd kills the daemon.
const SHUTDOWN_WRITE_BACK_TIME: Duration = Duration::from_secs(45);
/// The log mentions a last write-back that takes longer than this.
const SLOW_WRITE_BACK: Duration = Duration::from_secs(5);

/// A mounted file system.
pub struct Mounted {
    frontend: Arc<FuseFrontend>,
    /// The registry handle of the first session.
    registry: Registry,
    reconnect_task: Task,
    copies_task: Task,
    /// `None` for a read-only mount.
    schedule_task: Option<Task>,
}

/// The FUSE mount and the session that it currently uses.
struct FuseFrontend {
    world: World,
    mount: Mount,
    /// The client configuration file.
    config: PathBuf,
    records: Option<Records>,
    copies: Arc<LocalCopies>,
    /// `None` after unmount.
    session: Mutex<Option<Session>>,
}

/// A connection, and the task that sends watchdog heartbeats based on its lease.
struct Session {
    connection: Connection,
    /// `None` if the file system was already unmounted when the session began.
    watchdog: Option<Task>,
    /// Lets the next mount on this machine end the session after a crash.
    record: Option<OwnRecord>,
}

impl Session {
    /// Stops the watchdog and returns the connection. Unless the session `is_over`, its record stays.
    fn end(self, is_over: bool) -> Connection {
        self.watchdog.iter().for_each(Task::abort);
        self.record.into_iter().filter(|_| is_over).for_each(OwnRecord::remove);
        self.connection
    }
}

#[async_trait]
impl Frontend for FuseFrontend {
    fn fs(&self) -> Arc<Fs> {
        self.mount.fs()
    }

    async fn switch_to(&self, next: Arc<Fs>) -> Result<(), fs::Error> {
        next.attach_keeper(self.copies.clone());
        self.mount.replace_fs(next).await
    }

    fn replace_connection(&self, next: Connection) -> Option<Connection> {
        let (clerk, id) = (next.clerk(), self.mount.connection());
        let record = self.records.as_ref().zip(id).and_then(|(records, id)| records.add(clerk, id));
        let config = self.records.is_some().then(|| self.config.clone());
        let watchdog = id.map(|id| watchdog::spawn(&self.world, clerk.clone(), id, config));
        let previous = self.session.lock().replace(Session { connection: next, watchdog, record });
        previous.map(|previous| previous.end(true))
    }

    fn set_refusal(&self, reason: Option<&str>) {
        self.mount.set_refusal(reason);
    }
}

impl Mounted {
    /// Connects to the cluster, and mounts it or takes the mount over. With `records`, a crash can be
    /// reported.
    ///
    /// While connecting, a shutdown signal ends the process immediately. From just before the mount
    /// appears, signals go to the returned [`Shutdown`].
    #[world::compile_once]
    pub(crate) async fn start(
        world: &World,
        access: &Access,
        plan: &Plan,
        attachment: &Attachment,
        supervision: Supervision,
        predecessor: Option<Predecessor>,
        records: Option<Records>,
        timeout: Duration,
    ) -> Outcome<(Self, Listener, Shutdown)> {
        let (options, identity) =
            (&plan.options, ClientIdentity::mount(&plan.mountpoint, plan.of_dev));
        let identity = if predecessor.is_some() { identity.into_successor() } else { identity };
        let kernel_monitor = Arc::clone(&identity.kernel_monitor);
        // A remount may have made the mount writable.
        let read_only =
            options.read_only && !predecessor.as_ref().is_some_and(Predecessor::is_writable);
        let connector = identity.connector(world, access, read_only, timeout).await?;
        let connector = connector.with_outage_policy(options.outage_policy());
        let connector = connector.with_previous_versions(options.previous_versions);
        let connector = connector.with_idle_saving(options.saves_when_idle);
        let connector = DiskCache::attach(world, connector, plan).await?;
        let subject = Subject::new(&plan.client, connector.volume(), Content::Volume, options);
        let connection = connector.connect().await?;
        let inherited = predecessor.as_ref().map(Predecessor::connection);
        let starting =
            records.as_ref().and_then(|it| it.add_starting(connection.clerk(), inherited));
        let serve = async {
            let mut shutdown = Shutdown::listen()?;
            let Some(predecessor) = predecessor else {
                let mount = attachment.mount(world, connection.fs().clone(), options).await?;
                return Outcome::Ok((mount, None, shutdown));
            };
            let incoming = Incoming::Volume(&connection);
            let (mount, confirmation) =
                predecessor.take_over(plan, attachment, &subject, incoming, &mut shutdown).await?;
            Ok((mount, Some(confirmation), shutdown))
        };
        let (mount, confirmation, shutdown) = match serve.await {
            Ok(served) => served,
            Err(failure) => {
                connection.close(world, timeout).await?;
                starting.into_iter().for_each(OwnRecord::remove);
                return Err(failure);
            }
        };
        let (copies, copies_task) = LocalCopies::start(world, &mount, plan.client.cluster);
        kernel_monitor
            .get_or_init(|| Box::new(FuseMonitor::new(world, &mount, Some(copies.clone()))));
        let (registry, session) = (connection.clerk().registry(), connection.clerk().session().0);
        let mountpoint = &attachment.mountpoint;
        tracing::info!(?mountpoint, session, version = reporting::VERSION, "mount started");
        let frontend = Arc::new(FuseFrontend {
            world: world.clone(),
            mount,
            config: attachment.origin.config(),
            records,
            copies,
            session: Mutex::new(None),
        });
        frontend.replace_connection(connection);
        starting.into_iter().for_each(OwnRecord::remove);
        let schedule = || {
            background::spawn(world, "snapshot schedule", client::run_schedule(connector.clone()))
        };
        let schedule_task = (!options.read_only).then(schedule);
        let reconnect_task = background::spawn(world, "reconnect", {
            let frontend = frontend.clone();
            async move { client::keep_connected(&connector, &*frontend).await }
        });
        let mount = &frontend.mount;
        let listener =
            Listener::start(world, plan, mount, subject, supervision, confirmation).await;
        Ok((
            Self { frontend, registry, reconnect_task, copies_task, schedule_task },
            listener,
            shutdown,
        ))
    }

    /// Starts the mount of `dev`, whose process also runs the servers.
    pub async fn start_embedded(
        world: &World,
        access: &Access,
        plan: &Plan,
        attachment: &Attachment,
        timeout: Duration,
    ) -> Outcome<(Self, Listener, Shutdown)> {
        let supervision = Supervision::of_embedded_mount()?;
        Self::start(world, access, plan, attachment, supervision, None, None, timeout).await
    }

    pub fn mount(&self) -> &Mount {
        &self.frontend.mount
    }

    /// The current session, as the source of a handover.
    pub fn outgoing(&self) -> Outcome<Outgoing> {
        if !self.frontend.copies.are_written() {
            let reason = "the daemon has unsaved files in its memory: see `plumeria doctor`";
            return Err(Failure::new(Kind::Failed, reason));
        }
        let outgoing = self.frontend.session.lock().as_ref().map(|it| it.connection.outgoing());
        outgoing.ok_or_else(|| Failure::new(Kind::Failed, "the mount has no session"))
    }

    /// The file system, for workers that use it as a library in this process.
    pub fn fs(&self) -> Arc<Fs> {
        self.frontend.fs()
    }

    /// A function that returns the file system and the registry of the current session.
    pub fn session_reader(&self) -> impl Fn() -> Option<(Arc<Fs>, Registry)> + Send + Sync + use<> {
        let frontend = Arc::downgrade(&self.frontend);
        move || {
            let frontend = frontend.upgrade()?;
            let session = frontend.session.lock();
            let connection = &session.as_ref()?.connection;
            Some((Arc::clone(connection.fs()), connection.clerk().registry()))
        }
    }

    /// Reports on the mount, whichever session it uses.
    pub(crate) fn reporter(&self) -> Arc<dyn Reporter> {
        let frontend = Arc::clone(&self.frontend);
        reporting::reporter(move || {
            let monitor =
                FuseMonitor::new(&frontend.world, &frontend.mount, Some(frontend.copies.clone()));
            client_report::of_mount(&frontend.world, &frontend.fs(), &monitor)
        })
    }

    /// The registry handle of this mount's first session.
    pub const fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Completes a handover, and ends the session without unmounting.
    pub async fn hand_over(self, listener: &mut Listener, switched: Switched) -> Outcome {
        self.reconnect_task.abort();
        self.schedule_task.iter().for_each(Task::abort);
        let released = listener.release(&self.frontend.mount, switched).await;
        let session = self.frontend.session.lock().take();
        // From here on, a stall of this process must not abort the mount.
        session.iter().flat_map(|session| &session.watchdog).for_each(Task::abort);
        let is_closed = released?.close().await;
        session.into_iter().for_each(|session| session.end(is_closed).abandon());
        self.frontend.copies.written().await;
        self.copies_task.abort();
        Ok(())
    }

    /// Unmounts, even if files are still open, and writes everything back. What the cluster does not take
    /// within the limit for outages, or soon after a `shutdown` signal, is kept on a local disk. While
    /// that disk refuses it too, this does not return.
    #[world::compile_once]
    pub async fn stop(
        self,
        listener: &mut Listener,
        shutdown: &mut Shutdown,
        timeout: Duration,
    ) -> Outcome {
        self.reconnect_task.abort();
        self.schedule_task.iter().for_each(Task::abort);
        let FuseFrontend { world, mount, copies, .. } = &*self.frontend;
        let mut watchers = Some(listener.watchers.take());
        // After a signal, programs can write until the unmount.
        let is_unmounted = mount.ended().now_or_never().is_some();
        if let Some(watchers) = watchers.take_if(|_| is_unmounted && mount.is_saved()) {
            watchers.report(world, None).await;
        }
        let unmounted = tokio::select! {
            biased;
            unmounted = mount.unmount_with(timeout, true, Box::pin(copies.tried())) => unmounted,
            never = limit_write_back(world, mount, shutdown) => never,
        };
        let session = self.frontend.session.lock().take();
        if let Some(session) = session {
            session.end(unmounted.is_ok()).detach();
        }
        copies.tried().await;
        let unmounted = unmounted.or_fail(Kind::Failed, || "cannot unmount cleanly".into());
        if let Some(watchers) = watchers {
            watchers.report(world, unmounted.as_ref().err()).await;
        }
        copies.written().await;
        self.copies_task.abort();
        unmounted?;
        tracing::info!(mountpoint = ?mount.path(), "mount stopped");
        Ok(())
    }
}

/// Gives the last write-back of `mount` up once a shutdown signal is old enough.
async fn limit_write_back(world: &World, mount: &Mount, shutdown: &mut Shutdown) -> ! {
    let explain = async {
        world.clock.sleep(SLOW_WRITE_BACK).await;
        if mount.fs().has_unsaved_changes() {
            tracing::warn!(
                pid = std::process::id(),
                "the last changes wait for the cluster; SIGTERM ends the wait within a minute, and \
                 keeps the unsaved files on this machine"
            );
        }
    };
    let wait = async {
        shutdown.ever_requested().await;
        world.clock.sleep(SHUTDOWN_WRITE_BACK_TIME).await;
    };
    futures_util::future::join(explain, wait).await;
    loop {
        if mount.fs().has_unsaved_changes() {
            mount.fs().give_up("the cluster before the shutdown");
        }
        world.clock.sleep(SLOW_WRITE_BACK).await;
    }
}
