//! The mount role: serves a connection's file system to the kernel, runs the watchdog, and
//! reconnects after a lost session.

use std::{path::Path, sync::Arc, time::Duration};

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
    control::Daemon,
    reporting,
    session::{ClientIdentity, client_report},
    signals::Shutdown,
};
use world::{Task, World};

use super::{
    kernel_monitor::FuseMonitor, mountpoint::remove_dead_mounts, options::MountOptions, watchdog,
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
    /// `None` after unmount.
    session: Mutex<Option<Session>>,
}

/// A connection, and the task that sends watchdog heartbeats based on its lease.
struct Session {
    connection: Connection,
    /// `None` if the file system was already unmounted when the session began.
    watchdog: Option<Task>,
}

impl Session {
    /// Stops the watchdog and returns the connection.
    fn end(self) -> Connection {
        self.watchdog.iter().for_each(Task::abort);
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
        let start = |id| watchdog::spawn(&self.world, next.clerk().clone(), id);
        let session = Session { watchdog: self.mount.connection().map(start), connection: next };
        let previous = self.session.lock().replace(session);
        previous.map(Session::end)
    }

    fn reports_losses(&self) -> bool {
        true
    }

    fn set_refusal(&self, reason: Option<&str>) {
        self.mount.set_refusal(reason);
    }
}

impl Mounted {
    /// Connects to the cluster and mounts it. The kernel's mount table shows `source`.
    ///
    /// While connecting, a shutdown signal ends the process immediately. From just before the mount
    /// appears, signals go to the returned listener.
    pub(crate) async fn start(
        world: &World,
        access: &Access,
        source: &Path,
        mountpoint: &Path,
        identity: ClientIdentity,
        options: &MountOptions,
        timeout: Duration,
    ) -> Outcome<(Self, Shutdown)> {
        let kernel_monitor = Arc::clone(&identity.kernel_monitor);
        let connector = identity.connector(world, access, options.read_only, timeout).await?;
        let connector = connector.with_outage_policy(options.outage_policy());
        let connection = connector.connect().await?;
        let serve = async {
            let shutdown = Shutdown::listen()?;
            let path = mountpoint.to_owned();
            world.blocking(move || remove_dead_mounts(&path)).await?;
            let (kernel_options, mut extra) = options.for_kernel(source);
            extra.root = options.open_subdir(connection.fs()).await?;
            let (fs, daemon) =
                (connection.fs().clone(), Daemon::describe_self(options.synchronous));
            let mount = mount::serve_with(world, fs, mountpoint, &kernel_options, extra, daemon)
                .await
                .or_fail(Kind::Failed, || format!("cannot mount on {}", mountpoint.display()))?;
            Outcome::Ok((mount, shutdown))
        };
        let (mount, shutdown) = match serve.await {
            Ok(served) => served,
            Err(failure) => {
                connection.close(world, timeout).await?;
                return Err(failure);
            }
        };
        kernel_monitor.get_or_init(|| Box::new(FuseMonitor(mount.monitor())));
        let (registry, session) = (connection.clerk().registry(), connection.clerk().session().0);
        tracing::info!(?mountpoint, session, version = reporting::VERSION, "mount started");
        let frontend =
            Arc::new(FuseFrontend { world: world.clone(), mount, session: Mutex::new(None) });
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

    /// Reports on the mount, whichever session it uses.
    pub(crate) fn reporter(&self) -> Arc<dyn Reporter> {
        let frontend = Arc::clone(&self.frontend);
        reporting::reporter(move || {
            let monitor = FuseMonitor(frontend.mount.monitor());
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
            session.end().detach();
        }
        unmounted.or_fail(Kind::Failed, || "cannot unmount cleanly".into())?;
        tracing::info!(mountpoint = ?self.frontend.mount.path(), "mount stopped");
        Ok(())
    }
}
