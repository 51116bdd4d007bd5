//! The old daemon's side of a handover.

use std::{ffi::OsString, io, time::Duration};

use client::{
    Handover, Outgoing,
    failure::{Failure, Kind, OrFail as _, Outcome},
};
use futures_util::FutureExt as _;
use lockservice::Locks as _;
use mount::{Mount, State, handover::FORMAT};
use runtime::{reporting::VERSION, signals::Shutdown, successor::Successor};
use rustix::process::{Signal, geteuid};
use world::{Time, World};

use super::{
    channel::Channel,
    incoming::Confirmation,
    last_write_back::Watchers,
    message::{Message, Offer, Subject, TakeOver},
    pause::{Paused, pause},
    socket::ControlSocket,
    supervision::Supervision,
    test_signal,
};
use crate::Plan;

/// The longest time for which calls wait before the switch. The transfer of the locks follows.
const MAX_PAUSE: Duration = Duration::from_millis(1500);
/// How much longer than its lease the new daemon may take to confirm that it serves.
const CONFIRM_MARGIN: Duration = Duration::from_secs(10);
/// How long a successor that has closed the connection may take to report why.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a successor may take to unmount, if the unit was stopped during the switch.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// Serves the requests to replace this daemon, or to report its end.
pub struct Listener {
    world: World,
    socket: Option<ControlSocket>,
    subject: Subject,
    /// See [`Plan::arguments`].
    arguments: Vec<OsString>,
    of_dev: bool,
    supervision: Supervision,
    /// After the switch of a reload: its command, and the process that this one has started.
    reload: Option<(Channel, Successor)>,
    pub(crate) watchers: Watchers,
}

/// A handover after its switch. This daemon no longer serves the mount.
pub struct Switched {
    handover: Handover,
    /// Whether this process has let go of the FUSE device.
    handed_off: Result<(), mount::Error>,
    successor: Channel,
    version: String,
    lease: Duration,
    paused_since: Time,
    longest_earlier_pause: Duration,
}

/// The session of a daemon whose successor serves.
pub(crate) struct OldSession {
    handover: Handover,
    has_moved_locks: bool,
}

impl OldSession {
    /// Returns whether the session has ended. Otherwise it expires, which loses nothing.
    pub(crate) async fn close(self) -> bool {
        let warn = |error: &client::Error| tracing::warn!(?error, "the old session will expire");
        self.has_moved_locks && self.handover.finish().await.inspect_err(warn).is_ok()
    }
}

impl Listener {
    /// Listens on the control socket of `mount`. Without one, the mount works but cannot be handed over.
    /// Then lets a predecessor exit.
    pub(crate) async fn start(
        world: &World,
        plan: &Plan,
        mount: &Mount,
        subject: Subject,
        mut supervision: Supervision,
        confirmation: Option<Confirmation>,
    ) -> Self {
        let socket = mount.connection().and_then(|connection| {
            let warn = |error: &io::Error| {
                tracing::warn!(%error, "cannot create the control socket, so a reload will fail");
            };
            ControlSocket::bind(world, connection).inspect_err(warn).ok()
        });
        if let Some(confirmation) = confirmation
            && let Some(link) = confirmation.send(world).await
        {
            supervision.join(world, link);
        }
        let (world, arguments, of_dev) = (world.clone(), plan.arguments.clone(), plan.of_dev);
        Self {
            world,
            socket,
            subject,
            arguments,
            of_dev,
            supervision,
            reload: None,
            watchers: Watchers::default(),
        }
    }

    /// Serves requests until one has reached its switch. Returns `None` after a shutdown signal or an
    /// unmount. `outgoing` is called for each request.
    pub async fn run(
        &mut self,
        mount: &Mount,
        shutdown: &mut Shutdown,
        mut outgoing: impl AsyncFnMut() -> Outcome<Outgoing>,
    ) -> Option<Switched> {
        let socket = self.socket.take();
        let requests = async {
            let Some(socket) = &socket else { return std::future::pending().await };
            loop {
                let (peer, request) = socket.accept(&self.world).await;
                if let Some(switched) =
                    self.serve(socket, mount, peer, request, &mut outgoing).await
                {
                    return switched;
                }
            }
        };
        let switched = tokio::select! {
            biased;
            () = shutdown.requested() => None,
            _ = mount.ended() => None,
            switched = requests => Some(switched),
        };
        // Until the successor has its own socket, further requests wait here.
        self.socket = socket.filter(|_| switched.is_some());
        switched
    }

    async fn serve(
        &mut self,
        socket: &ControlSocket,
        mount: &Mount,
        peer: Channel,
        request: Message,
        outgoing: &mut impl AsyncFnMut() -> Outcome<Outgoing>,
    ) -> Option<Switched> {
        if matches!(request, Message::Reload { .. } | Message::TakeOver(_)) {
            self.watchers.take().dismiss(&self.world).await;
        }
        let now = self.world.clock.now();
        let failure = match request {
            Message::Reload { timeout } => {
                match self.reload(socket, mount, outgoing, now + timeout).await {
                    Ok((switched, successor)) => {
                        self.reload = Some((peer, successor));
                        return Some(switched);
                    }
                    Err(failure) => failure,
                }
            }
            Message::TakeOver(_) if self.of_dev => {
                Failure::usage("the mount belongs to `plumeria dev`: use `plumeria reload`")
            }
            Message::TakeOver(hello) => {
                let deadline = now + hello.timeout;
                match outgoing().await {
                    Ok(outgoing) => {
                        let switched = self.switch(mount, &outgoing, (peer, hello), deadline).await;
                        return switched.inspect_err(log_failure).ok();
                    }
                    Err(failure) => failure,
                }
            }
            Message::Watch => {
                self.watchers.add(&self.world, mount, peer).await;
                return None;
            }
            _ => Failure::usage("the daemon does not know the request"),
        };
        log_failure(&failure);
        let reason = format!("{failure:#}; the daemon was not replaced");
        peer.notify(&self.world, &Message::Refused { reason }).await;
        None
    }

    /// Starts the installed program, and hands the mount to it.
    async fn reload(
        &self,
        socket: &ControlSocket,
        mount: &Mount,
        outgoing: &mut impl AsyncFnMut() -> Outcome<Outgoing>,
        deadline: Time,
    ) -> Outcome<(Switched, Successor)> {
        check_serving(mount)?;
        if self.arguments.is_empty() {
            return Err(Failure::usage("the daemon is part of another program: use --take-over"));
        }
        let outgoing = outgoing().await?;
        let mut arguments = self.arguments.clone();
        arguments.extend(["--take-over".into(), "--predecessor".into(), socket.path().into()]);
        let successor = Successor::start(&arguments, self.supervision.is_service_manager())?;
        match self.switch_to(&successor, socket, mount, &outgoing, deadline).await {
            Ok(switched) => Ok((switched, successor)),
            Err(failure) => {
                successor.discard(&self.world).await;
                Err(failure)
            }
        }
    }

    /// Waits for the request of `successor`, and runs the steps up to the switch.
    #[world::compile_once]
    async fn switch_to(
        &self,
        successor: &Successor,
        socket: &ControlSocket,
        mount: &Mount,
        outgoing: &Outgoing,
        deadline: Time,
    ) -> Outcome<Switched> {
        let world = &self.world;
        let request = tokio::select! {
            biased;
            request = self.accept_from(socket, successor.id()) => request,
            failure = successor.failure(world) => return Err(failure),
            () = world.clock.sleep_until(deadline) => return Err(late("start")),
        };
        match self.switch(mount, outgoing, request, deadline).await {
            Err(failure) if failure.is::<io::Error>() => {
                let reported =
                    world.until(world.clock.now() + REPORT_TIMEOUT, successor.failure(world));
                Err(reported.await.unwrap_or(failure))
            }
            outcome => outcome,
        }
    }

    /// Waits for the request of the process `pid`, and refuses all others.
    async fn accept_from(&self, socket: &ControlSocket, pid: u32) -> (Channel, TakeOver) {
        loop {
            match socket.accept(&self.world).await {
                (peer, Message::TakeOver(hello)) if peer.peer_process() == Some(pid) => {
                    return (peer, hello);
                }
                (peer, _) => {
                    let reason = "another reload is in progress".to_owned();
                    peer.notify(&self.world, &Message::Refused { reason }).await;
                }
            }
        }
    }

    /// Runs the steps up to the switch. After an error the mount serves, and the successor knows.
    async fn switch(
        &self,
        mount: &Mount,
        outgoing: &Outgoing,
        (successor, hello): (Channel, TakeOver),
        deadline: Time,
    ) -> Outcome<Switched> {
        let switch = async {
            let offer = self.offer(mount, outgoing, &successor, &hello, deadline)?;
            let is_writable = offer.is_writable;
            successor.send(&Message::Offer(offer)).await.map_err(broken)?;
            test_signal::reached("old-offered");
            let ready = self.world.until(deadline, expect(&successor, &Message::Ready)).await;
            ready.map_err(|_| late("connect to the cluster"))??;

            let mut paused = pause(&self.world, mount, outgoing, deadline).await?;
            test_signal::reached("old-paused");
            if mount.fs().is_writable() != is_writable {
                return Err(Failure::new(Kind::Failed, "the mount has just changed; try again"));
            }
            self.send_state(&successor, &paused).await?;
            paused
                .handover
                .switch()
                .or_fail(Kind::Failed, || "the mount has just failed".into())?;
            Ok(paused)
        };
        match switch.await {
            Ok(Paused { handover, mut pause, since, longest_earlier, .. }) => Ok(Switched {
                handover,
                handed_off: pause.hand_off(),
                successor,
                version: hello.version,
                lease: outgoing.clerk().map_or(Duration::ZERO, |clerk| clerk.lease()),
                paused_since: since,
                longest_earlier_pause: longest_earlier,
            }),
            Err(failure) => {
                let reason = format!("{failure:#}");
                successor.notify(&self.world, &Message::Refused { reason }).await;
                Err(failure)
            }
        }
    }

    fn offer(
        &self,
        mount: &Mount,
        outgoing: &Outgoing,
        successor: &Channel,
        hello: &TakeOver,
        deadline: Time,
    ) -> Outcome<Offer> {
        if successor.peer_user().map_err(broken)? != geteuid().as_raw() {
            return Err(Failure::usage("the new daemon must run as the user who has mounted"));
        }
        if !(hello.oldest_format..=hello.newest_format).contains(&FORMAT) {
            return Err(Failure::usage(format!(
                "release {} cannot read the state of release {VERSION}: unmount and mount again",
                hello.version
            )));
        }
        check_serving(mount)?;
        let now = self.world.clock.now();
        Ok(Offer {
            subject: self.subject.clone(),
            format: FORMAT,
            connection: mount.connection().unwrap_or_default(),
            session: outgoing.clerk().map(|clerk| clerk.session().0),
            is_writable: mount.fs().is_writable(),
            now: now.0,
            timeout: deadline.since(now),
        })
    }

    /// Sends the state, and waits until the successor is prepared.
    async fn send_state(&self, successor: &Channel, paused: &Paused<'_>) -> Outcome {
        let exchange = async {
            let sent = successor.send_with(&Message::State, &paused.state, Some(paused.device));
            sent.await.map_err(broken)?;
            test_signal::reached("old-sent-state");
            expect(successor, &Message::Prepared).await
        };
        self.world.until(paused.since + MAX_PAUSE, exchange).await.unwrap_or_else(|_| {
            Err(Failure::new(
                Kind::Failed,
                format!(
                    "calls would have waited for over {MAX_PAUSE:?}, with {} KiB of state to pass; \
                     try again, if need be after `sysctl vm.drop_caches=2`",
                    paused.state.len().div_ceil(1024)
                ),
            ))
        })
    }

    /// Lets the successor serve, and waits until it does. If it does not, aborts the mount.
    pub(crate) async fn release(
        &mut self,
        mount: &Mount,
        switched: Switched,
    ) -> Outcome<OldSession> {
        let Switched { handover, handed_off, successor, version, lease, .. } = switched;
        let world = &self.world;
        let pid = self.reload.as_ref().map(|(_, process)| process.id());
        let confirm = async {
            handed_off.map_err(|error| Failure::from_error(Kind::Failed, error))?;
            test_signal::reached("old-switched");
            let link = match pid {
                Some(pid) => self.supervision.pass_to(world, pid).await,
                None => None,
            };
            successor.send_with(&Message::Go, &[], link).await.map_err(broken)?;
            test_signal::reached("old-sent-go");
            match successor.receive().await.map_err(broken)?.message {
                Message::Serving { has_locks } => Ok(has_locks),
                other => Err(unexpected(&other)),
            }
        };
        let confirmed = world.until(world.clock.now() + lease + CONFIRM_MARGIN, confirm).await;
        let has_moved_locks = match confirmed.unwrap_or_else(|_| Err(late("begin to serve"))) {
            Ok(has_locks) => has_locks,
            Err(failure) => return Err(self.abort(mount, failure).await),
        };
        test_signal::reached("old-confirmed");
        self.socket = None;
        let pause =
            world.clock.now().since(switched.paused_since).max(switched.longest_earlier_pause);
        tracing::info!(mountpoint = ?mount.path(), pid, version, ?pause, "mount handed over");
        if let Some((command, process)) = &mut self.reload {
            process.detach();
            let (pid, old_pid, old_version) =
                (process.id(), std::process::id(), VERSION.to_owned());
            let answer = match has_moved_locks {
                true => Message::Reloaded { pid, version, old_pid, old_version, pause },
                false => Message::Refused { reason: LOCKS_LOST.to_owned() },
            };
            command.notify(world, &answer).await;
        }
        Ok(OldSession { handover, has_moved_locks })
    }

    /// Ends a mount whose successor has failed after the switch, so that no call waits for it.
    async fn abort(&mut self, mount: &Mount, cause: Failure) -> Failure {
        if let Err(error) = mount.abort() {
            tracing::warn!(%error, "cannot abort the mount; it ends with the last daemon");
        }
        let failure = cause.context(
            "the new daemon failed after the switch; no change is lost, but the mount is dead and \
             must be mounted again",
        );
        if let Some((command, process)) = self.reload.take() {
            drop(process);
            command.notify(&self.world, &Message::Refused { reason: format!("{failure:#}") }).await;
        }
        failure
    }

    /// The last step of a daemon, which ends with `outcome` unless it must supervise its successor.
    pub async fn exit(self, outcome: Outcome, shutdown: &mut Shutdown) -> Outcome {
        let Some((command, successor)) = self.reload else {
            self.supervision.report_exit(&self.world, &outcome).await;
            return outcome;
        };
        if shutdown.requested().now_or_never().is_some() {
            successor.signal(Signal::TERM);
            // While it stops a unit, systemd ignores `MAINPID=`, and waits only for this process.
            if self.supervision.is_service_manager() {
                successor.wait_for_exit(&self.world, STOP_TIMEOUT).await;
            }
        }
        self.supervision.step_back(command, shutdown).await
    }
}

const LOCKS_LOST: &str = "the daemon was replaced, but the cluster was unreachable at the switch, \
    so the mount continues as after a lost session: see `plumeria doctor`";

fn check_serving(mount: &Mount) -> Outcome {
    let reason = match mount.status().state {
        State::Serving => return Ok(()),
        State::Waiting { cause, .. } => format!("the mount waits for {cause}; try again later"),
        _ => "the mount has failed; `plumeria mount` replaces it".to_owned(),
    };
    Err(Failure::new(Kind::Failed, reason))
}

async fn expect(successor: &Channel, expected: &Message) -> Outcome {
    let message = successor.receive().await.map_err(broken)?.message;
    if message == *expected { Ok(()) } else { Err(unexpected(&message)) }
}

/// The successor has gone. It reports the cause by itself.
fn broken(error: io::Error) -> Failure {
    Failure::from_error(Kind::Failed, error)
}

fn unexpected(message: &Message) -> Failure {
    Failure::new(Kind::Failed, format!("the new daemon has sent {message:?}"))
}

fn late(step: &str) -> Failure {
    Failure::new(Kind::Failed, format!("the new daemon did not {step} in time"))
}

fn log_failure(failure: &Failure) {
    tracing::warn!("the handover failed, and this daemon goes on serving: {failure:#}");
}
