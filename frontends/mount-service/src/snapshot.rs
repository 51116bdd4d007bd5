//! Serves a snapshot or a read replica to the kernel. Such a mount has no session and takes no locks.

use std::{sync::Arc, time::Duration};

use client::{
    Connector, Outgoing, ReadReplica,
    failure::{Kind, OrFail as _, Outcome},
};
use fs::Fs;
use monitor::Reporter;
use runtime::{reporting, session::client_report, signals::Shutdown};
use world::{Task, World, background};

use super::{
    Plan,
    attachment::Attachment,
    disk_cache::DiskCache,
    handover::{
        incoming::{Incoming, Predecessor},
        message::{Content, Subject},
        outgoing::Listener,
        supervision::Supervision,
    },
    kernel_monitor::FuseMonitor,
    options::MountOptions,
    watchdog,
};

/// How often the mount of a snapshot checks that the snapshot exists.
const DELETION_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Mounts or takes over the snapshot or the read replica that the options name, and calls `ready`.
/// Once it is unmounted or handed over, awaits `stopped`.
pub(crate) async fn serve_snapshot(
    world: &World,
    connector: &Connector,
    plan: &Plan,
    attachment: &Attachment,
    predecessor: Option<Predecessor>,
    timeout: Duration,
    ready: impl FnOnce(&mount::Mount),
    stopped: impl Future<Output = ()>,
) -> Outcome {
    let (options, supervision) = (&plan.options, Supervision::of_daemon()?);
    let connector = connector.clone().with_outage_policy(options.outage_policy());
    let connector = connector.with_previous_versions(options.previous_versions);
    let connector = DiskCache::attach(world, connector, plan).await?;
    let (fs, content, mut replica) = open(&connector, options).await?;
    let snapshot_id = if let Content::Snapshot(id) = &content { Some(*id) } else { None };
    let subject = Subject::new(&plan.client, connector.volume(), content, options);
    let outgoing =
        replica.as_ref().map_or_else(|| Outgoing::of_snapshot(fs.clone()), ReadReplica::outgoing);
    let follow = |replica: ReadReplica| background::spawn(world, "read replica", replica.run());
    let mut shutdown = Shutdown::listen()?;
    let (mount, confirmation, following) = match predecessor {
        Some(predecessor) => {
            let incoming = replica.as_mut().map_or(Incoming::Snapshot(&fs), Incoming::Replica);
            let (mount, confirmation) =
                predecessor.take_over(plan, attachment, &subject, incoming, &mut shutdown).await?;
            (mount, Some(confirmation), replica.map(follow))
        }
        None => {
            let following = replica.map(follow);
            (attachment.mount(world, fs, options).await?, None, following)
        }
    };
    let watchdog = mount.connection().map(|id| watchdog::spawn_without_lease(world, id));
    let max_lag = options.follow.map(tracing::field::debug);
    let mountpoint = &attachment.mountpoint;
    tracing::info!(?mountpoint, snapshot = options.snapshot, max_lag, "mount started");
    let mut listener =
        Listener::start(world, plan, &mount, subject, supervision, confirmation).await;
    ready(&mount);
    let switched = tokio::select! {
        biased;
        switched = listener.run(&mount, &mut shutdown, async || Ok(outgoing.clone())) => switched,
        never = report_deletion(world, &connector, &mount, snapshot_id) => match never {},
    };
    let ended = match switched {
        Some(switched) => {
            following.iter().for_each(Task::abort);
            listener.release(&mount, switched).await.map(drop)
        }
        None => {
            let watchers = listener.watchers.take();
            let unmounted = mount.unmount(timeout, true).await;
            watchers.report(world, None).await;
            unmounted.or_fail(Kind::Failed, || "cannot unmount cleanly".into())
        }
    };
    watchdog.iter().chain(&following).for_each(Task::abort);
    stopped.await;
    listener.exit(ended, &mut shutdown).await
}

/// Marks `mount` as failed while the coordinators do not know its snapshot.
async fn report_deletion(
    world: &World,
    connector: &Connector,
    mount: &mount::Mount,
    snapshot_id: Option<u32>,
) -> ! {
    let Some(id) = snapshot_id else { std::future::pending().await };
    loop {
        world.clock.sleep(DELETION_POLL_INTERVAL).await;
        if let Ok(catalog) = connector.catalog().await {
            let exists = catalog.snapshots(connector.volume().handle).iter().any(|it| it.id == id);
            mount.set_refusal((!exists).then_some("the snapshot was deleted"));
        }
    }
}

async fn open(
    connector: &Connector,
    options: &MountOptions,
) -> Outcome<(Arc<Fs>, Content, Option<ReadReplica>)> {
    let Some(max_lag) = options.follow else {
        let name = options.snapshot.as_deref().unwrap_or_default();
        let (fs, id) = connector.open_snapshot_with_id(name).await?;
        return Ok((fs, Content::Snapshot(id), None));
    };
    let replica = connector.follow(max_lag).await?;
    replica.keep_deleted(options.keep_deleted.unwrap_or(fs::follow::DEFAULT_KEEP_DELETED));
    Ok((Arc::clone(replica.fs()), Content::Replica, Some(replica)))
}

/// Reports on the mount of a snapshot or a read replica.
pub(crate) fn snapshot_reporter(world: &World, mount: &mount::Mount) -> Arc<dyn Reporter> {
    let monitor = FuseMonitor::new(world, mount, None);
    let (world, fs) = (world.clone(), mount.fs());
    reporting::reporter(move || client_report::of_mount(&world, &fs, &monitor))
}
