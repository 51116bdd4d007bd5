//! The new daemon's side of a handover.

use std::{os::fd::OwnedFd, path::Path, sync::Arc, time::Duration};

use client::{
    Connection, ReadReplica,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use fs::Fs;
use lockservice::SessionId;
use mount::{
    Mount,
    handover::{FORMAT, MountState, OLDEST_FORMAT},
};
use runtime::{reporting::VERSION, signals::Shutdown};
use rustix::process::geteuid;
use world::{Time, World};

use super::{
    channel::{Channel, Frame},
    message::{Message, Offer, Subject, TakeOver},
    socket, test_signal,
};
use crate::{Plan, attachment::Attachment, mountpoint};

/// How much longer than the old daemon this one waits, so that it learns why that gave up.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(5);

/// The daemon whose mount this process takes over. Dropping this leaves it serving.
pub(crate) struct Predecessor {
    world: World,
    channel: Channel,
    offer: Offer,
    deadline: Time,
}

/// The new daemon's file system, which has served no call.
pub(crate) enum Incoming<'a> {
    Volume(&'a Connection),
    Snapshot(&'a Arc<Fs>),
    Replica(&'a mut ReadReplica),
}

/// Tells the predecessor that it may exit. Until then, its watchdog guards the mount.
pub(crate) struct Confirmation {
    channel: Channel,
    has_locks: bool,
    link: Option<OwnedFd>,
}

impl Confirmation {
    /// Returns the socket to the mount's supervisor, if it has one.
    pub(super) async fn send(self, world: &World) -> Option<OwnedFd> {
        test_signal::reached("new-serving");
        self.channel.notify(world, &Message::Serving { has_locks: self.has_locks }).await;
        self.link
    }
}

impl Predecessor {
    /// Contacts the daemon that serves the mount point, if the plan is to take over from one.
    pub(crate) async fn find(
        world: &World,
        plan: &Plan,
        timeout: Duration,
    ) -> Outcome<Option<Self>> {
        if !plan.take_over {
            return Ok(None);
        }
        let (path, is_expected) = (plan.mountpoint.clone(), plan.predecessor.is_some());
        let find = move || match is_expected {
            true => mountpoint::plumeria_mount(&path),
            false => mountpoint::live_mount(&path),
        };
        let found = match world.blocking(find).await? {
            Some(mounted) => Self::connect(world, plan, &mounted, timeout).await,
            None if is_expected => Err(Failure::usage("the mount is detached or covered")),
            None => return Ok(None),
        };
        found.map(Some).map_err(|failure| cannot_take_over(plan, failure))
    }

    async fn connect(
        world: &World,
        plan: &Plan,
        mounted: &fuse::Mounted,
        timeout: Duration,
    ) -> Outcome<Self> {
        if plan.predecessor.is_none() {
            leave_mount(&mounted.path)?;
        }
        let channel = match &plan.predecessor {
            Some(path) => socket::connect_to(path, geteuid().as_raw())
                .await
                .or_fail(Kind::Failed, || format!("cannot connect to {}", path.display()))?,
            None => socket::connect(world, mounted).await?,
        };
        let (asked, version) = (world.clock.now(), VERSION.to_owned());
        let hello =
            TakeOver { version, oldest_format: OLDEST_FORMAT, newest_format: FORMAT, timeout };
        send(&channel, &Message::TakeOver(hello)).await?;
        let Message::Offer(offer) = receive(world, &channel, asked + timeout).await?.message else {
            return Err(unexpected());
        };
        let now = world.clock.now();
        if offer.connection != mounted.connection {
            return Err(Failure::usage("another mount covers it"));
        }
        if !(asked.0..=now.0).contains(&offer.now) {
            return Err(Failure::usage("its daemon runs in another time namespace"));
        }
        let deadline = now + offer.timeout.saturating_add(TIMEOUT_MARGIN);
        Ok(Self { world: world.clone(), channel, offer, deadline })
    }

    /// Whether the session that takes over must be able to change the volume.
    pub(crate) const fn is_writable(&self) -> bool {
        self.offer.is_writable
    }

    /// The number of the kernel's connection.
    pub(crate) const fn connection(&self) -> u32 {
        self.offer.connection
    }

    /// Takes the mount over, and begins to serve it. After an error, `incoming` has no changes.
    #[world::compile_once]
    pub(crate) async fn take_over(
        self,
        plan: &Plan,
        attachment: &Attachment,
        subject: &Subject,
        mut incoming: Incoming<'_>,
        shutdown: &mut Shutdown,
    ) -> Outcome<(Mount, Confirmation)> {
        let steps = async move {
            test_signal::reached("new-connected");
            let (mount, state) = tokio::select! {
                biased;
                () = shutdown.requested() => Err(Failure::new(Kind::Interrupted, "interrupted")),
                prepared = self.prepare(plan, attachment, subject, &mut incoming) => prepared,
            }?;
            send(&self.channel, &Message::Prepared).await?;
            test_signal::reached("new-prepared");
            let go = receive(&self.world, &self.channel, self.deadline).await?;
            if go.message != Message::Go {
                return Err(unexpected());
            }
            test_signal::reached("new-received-go");
            let has_locks = match incoming {
                Incoming::Volume(connection) => transfer_locks(connection, &state).await,
                Incoming::Snapshot(_) | Incoming::Replica(_) => true,
            };
            test_signal::reached("new-transferred");
            if let Err(error) = mount.activate() {
                // The kernel must stop using its caches before the session is closed.
                let _ = mount.abort();
                return Err(Failure::from_error(Kind::Failed, error));
            }
            Ok((mount, Confirmation { channel: self.channel, has_locks, link: go.descriptor }))
        };
        steps.await.map_err(|failure| cannot_take_over(plan, failure))
    }

    /// The steps that the old daemon can outlive.
    async fn prepare(
        &self,
        plan: &Plan,
        attachment: &Attachment,
        subject: &Subject,
        incoming: &mut Incoming<'_>,
    ) -> Outcome<(Mount, MountState)> {
        if let Some(difference) = subject.difference(&self.offer.subject) {
            return Err(Failure::usage(format!("the running mount {difference}")));
        }
        if let (Incoming::Volume(connection), Some(session)) = (&incoming, self.offer.session) {
            connection.check_takeover(SessionId(session)).await?;
        }
        send(&self.channel, &Message::Ready).await?;
        let frame = receive(&self.world, &self.channel, self.deadline).await?;
        let (Message::State, Some(device)) = (frame.message, frame.descriptor) else {
            return Err(unexpected());
        };
        test_signal::reached("new-received-state");
        let state = MountState::decode(&frame.payload)
            .ok_or_else(|| Failure::new(Kind::Failed, "its daemon has sent an invalid state"))?;
        let fs = match incoming {
            Incoming::Volume(connection) => {
                connection.prepare_takeover(state.fs()).await?;
                Arc::clone(connection.fs())
            }
            Incoming::Snapshot(fs) => {
                fs.restore_references(state.fs());
                Arc::clone(fs)
            }
            Incoming::Replica(replica) => {
                replica.take_over(state.fs()).await?;
                Arc::clone(replica.fs())
            }
        };
        let mount = attachment.take_over(&self.world, fs, &plan.options, (device, &state)).await?;
        Ok((mount, state))
    }
}

/// A daemon that uses its own mount would keep it busy, and could wait for itself.
fn leave_mount(mountpoint: &Path) -> Outcome {
    for descriptor in world::procfs::Task::own().descriptors().into_iter().flatten() {
        if let Ok(file) = descriptor.read_link()
            && file.starts_with(mountpoint)
        {
            return Err(Failure::usage(format!(
                "the new daemon has inherited the open file {}: start it without descriptor {}",
                file.display(),
                descriptor.file_name().unwrap_or_default().display()
            )));
        }
    }
    if std::env::current_dir().is_ok_and(|directory| directory.starts_with(mountpoint)) {
        std::env::set_current_dir("/").or_fail(Kind::Failed, || "cannot leave it".into())?;
    }
    Ok(())
}

/// Returns whether the locks have moved. Otherwise the file system has lost its session.
async fn transfer_locks(connection: &Connection, state: &MountState) -> bool {
    let transferred = connection.take_over(state.fs()).await;
    let log = |error: &client::Error| tracing::error!(?error, "continuing as after a lost session");
    transferred.inspect_err(log).is_ok()
}

async fn send(channel: &Channel, message: &Message) -> Outcome {
    channel.send(message).await.or_fail(Kind::Failed, daemon_is_gone)
}

async fn receive(world: &World, channel: &Channel, deadline: Time) -> Outcome<Frame> {
    let received = world.until(deadline, channel.receive()).await;
    let received = received.or_fail(Kind::Unreachable, || "its daemon does not answer".into())?;
    let frame = received.or_fail(Kind::Failed, daemon_is_gone)?;
    match frame.message {
        Message::Refused { reason } => Err(Failure::new(Kind::Failed, reason)),
        _ => Ok(frame),
    }
}

fn daemon_is_gone() -> String {
    "its daemon has given up or died; see that daemon's log for the cause".into()
}

fn unexpected() -> Failure {
    Failure::new(Kind::Failed, "its daemon has sent an unexpected message")
}

fn cannot_take_over(plan: &Plan, failure: Failure) -> Failure {
    failure.context(format!("cannot take over {}", plan.mountpoint.display()))
}
