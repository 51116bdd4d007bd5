//! The mount role: serves a connection's file system to the kernel, runs the watchdog, and
//! reconnects after a lost session.

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use client::{
    Connection, Frontend,
    failure::{Kind, OrFail as _, Outcome},
    remote::Access,
};
use fs::Fs;
use lockservice::{Locks as _, Registry};
use monitor::Reporter;
use mount::Mount;
use parking_lot::Mutex;
use runtime::{
    reporting,
    session::{ClientIdentity, client_report},
    signals::Shutdown,
};
use world::{Task, World};

use super::{
    attachment::Attachment,
    crash::{OwnRecord, Records},
    kernel_monitor::FuseMonitor,
    options::MountOptions,
    watchdog,
};

/// A mounted file system.
pub(crate) struct Mounted {
    frontend: Arc<FuseFrontend>,
    /// The registry handle of the first session.
    registry: Registry,
    reconnect_task: Task,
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
        self.mount.replace_fs(next).await
    }

    fn replace_connection(&self, next: Connection) -> Option<Connection> {
        let (clerk, id) = (next.clerk(), self.mount.connection());
        let record = self.records.as_ref().zip(id).and_then(|(records, id)| {
            let added = records.add(clerk, id);
            added.inspect_err(|error| tracing::debug!(%error, "cannot record the session")).ok()
        });
        let config = self.records.is_some().then(|| self.config.clone());
        let watchdog = id.map(|id| watchdog::spawn(&self.world, clerk.clone(), id, config));
        let previous = self.session.lock().replace(Session { connection: next, watchdog, record });
        previous.map(|previous| previous.end(true))
    }

    fn reports_losses(&self) -> bool {
        true
    }

    fn set_refusal(&self, reason: Option<&str>) {
        self.mount.set_refusal(reason);
    }
}

impl Mounted {
    /// Connects to the cluster and mounts it. With `records`, a crash can be reported.
    ///
    /// While connecting, a shutdown signal ends the process immediately. From just before the mount
    /// appears, signals go to the returned listener.
    pub(crate) async fn start(
        world: &World,
        access: &Access,
        attachment: &Attachment,
        identity: ClientIdentity,
        records: Option<Records>,
        options: &MountOptions,
        timeout: Duration,
    ) -> Outcome<(Self, Shutdown)> {
        let kernel_monitor = Arc::clone(&identity.kernel_monitor);
        let connector = identity.connector(world, access, options.read_only, timeout).await?;
        let connector = connector.with_outage_policy(options.outage_policy());
        let connection = connector.connect().await?;
        let serve = async {
            let shutdown = Shutdown::listen()?;
            let mount = attachment.mount(world, connection.fs().clone(), options).await?;
            Outcome::Ok((mount, shutdown))
        };
        let (mount, shutdown) = match serve.await {
            Ok(served) => served,
            Err(failure) => {
                connection.close(world, timeout).await?;
                return Err(failure);
            }
        };
        kernel_monitor.get_or_init(|| Box::new(FuseMonitor::new(world, &mount)));
        let (registry, session) = (connection.clerk().registry(), connection.clerk().session().0);
        let mountpoint = &attachment.mountpoint;
        tracing::info!(?mountpoint, session, version = reporting::VERSION, "mount started");
        let frontend = Arc::new(FuseFrontend {
            world: world.clone(),
            mount,
            config: attachment.origin.config(),
            records,
            session: Mutex::new(None),
        });
        frontend.replace_connection(connection);
        let schedule = || world.spawn("snapshot schedule", client::run_schedule(connector.clone()));
        let schedule_task = (!options.read_only).then(schedule);
        let reconnect_task = world.spawn("reconnect", {
            let frontend = frontend.clone();
            async move { client::keep_connected(&connector, &*frontend).await }
        });
        Ok((Self { frontend, registry, reconnect_task, schedule_task }, shutdown))
    }

    /// The file system, for workers that use it as a library in this process.
    pub(crate) fn fs(&self) -> Arc<Fs> {
        self.frontend.fs()
    }

    /// The number of the kernel's connection; `None` if the mount was removed right after mounting.
    pub(super) fn connection(&self) -> Option<u32> {
        self.frontend.mount.connection()
    }

    /// Reports on the mount, whichever session it uses.
    pub(crate) fn reporter(&self) -> Arc<dyn Reporter> {
        let frontend = Arc::clone(&self.frontend);
        reporting::reporter(move || {
            let monitor = FuseMonitor::new(&frontend.world, &frontend.mount);
            client_report::of_mount(&frontend.world, &frontend.fs(), &monitor)
        })
    }

    /// The registry handle of this mount's first session.
    pub(crate) const fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Waits until another process has unmounted the file system.
    pub(crate) async fn unmounted(&self) {
        let _ = self.frontend.mount.ended().await;
    }

    /// Writes everything back and unmounts, even if files are still open.
    pub(crate) async fn stop(self, timeout: Duration) -> Outcome {
        self.reconnect_task.abort();
        self.schedule_task.iter().for_each(Task::abort);
        let unmounted = self.frontend.mount.unmount(timeout, true).await;
        let session = self.frontend.session.lock().take();
        if let Some(session) = session {
            session.end(unmounted.is_ok()).detach();
        }
        unmounted.or_fail(Kind::Failed, || "cannot unmount cleanly".into())?;
        tracing::info!(mountpoint = ?self.frontend.mount.path(), "mount stopped");
        Ok(())
    }
}
