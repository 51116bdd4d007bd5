//! Starts a job proxy for each local user who connects, so that users need not read the node's key.
//!
//! The daemon only accepts connections. Each is served by a process of its own, `plumeria job-proxy`,
//! so a job cannot stop the mount or use its memory.

use std::{
    ffi::OsString,
    io,
    os::{
        fd::OwnedFd,
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixListener},
    },
    process::{Child, Stdio},
    time::Duration,
};

use client::{config::Client, mount_table::Origin};
use runtime::{launch, log_file};
use world::{Task, World, background};

use super::options::MountOptions;

/// The most proxies that run at a time.
const MAX_PROXIES: usize = 128;
const MAX_PROXIES_PER_USER: usize = 16;
/// How often proxies that have exited are collected.
const REAP_INTERVAL: Duration = Duration::from_secs(1);

/// A socket that accepts no connection yet.
pub(super) struct Socket {
    /// The abstract name.
    pub(super) name: String,
    listener: UnixListener,
}

impl Socket {
    /// Returns `None` unless the mount is one that offers the proxy.
    ///
    /// Without TLS, tasks run as the worker's user, whose rights a proxy would give to everyone. A job
    /// can name any path of the volume, so the mount must show all of it.
    pub(super) fn bind(world: &World, client: &Client, options: &MountOptions) -> Option<Self> {
        let is_secured =
            client.tls.as_ref().is_some_and(|tls| tls.mode == wire::tls::Mode::Require);
        let shows_volume =
            options.subdir.is_none() && options.snapshot.is_none() && options.follow.is_none();
        if !(options.jobs && is_secured && shows_volume && rustix::process::geteuid().is_root()) {
            return None;
        }
        let name = format!("plumeria-jobs-{:016x}", world.rng().next_u64());
        let bind = || {
            let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
            listener.set_nonblocking(true).map(|()| listener)
        };
        let listener = bind().inspect_err(|error| {
            tracing::warn!(%error, "cannot listen for jobs; only root can run them");
        });
        listener.ok().map(|listener| Self { name, listener })
    }

    /// Serves the users of the kernel's `connection` until the task is aborted.
    pub(super) fn serve(self, world: &World, origin: &Origin, connection: u32) -> Task {
        let arguments = [
            "job-proxy".into(),
            origin.config().into(),
            origin.volume.clone().into(),
            connection.to_string().into(),
        ];
        let for_task = world.clone();
        background::spawn(world, "job proxy", async move {
            match tokio::net::UnixListener::from_std(self.listener) {
                Ok(listener) => accept(&for_task, &listener, &arguments).await,
                Err(error) => tracing::warn!(%error, "cannot accept jobs; only root can run them"),
            }
        })
    }
}

async fn accept(world: &World, listener: &tokio::net::UnixListener, arguments: &[OsString]) {
    let mut proxies: Vec<(u32, Child)> = Vec::new();
    loop {
        let accepted = tokio::select! {
            biased;
            accepted = listener.accept() => Some(accepted),
            () = world.clock.sleep(REAP_INTERVAL), if !proxies.is_empty() => None,
        };
        proxies.retain_mut(|(_, child)| matches!(child.try_wait(), Ok(None)));
        let Some(accepted) = accepted else { continue };
        match accepted.and_then(|(stream, _)| start(stream, &proxies, arguments)) {
            Ok(started) => proxies.extend(started),
            Err(error) => {
                tracing::warn!(%error, "cannot start a job proxy; the user's command fails");
                world.clock.sleep(REAP_INTERVAL).await;
            }
        }
    }
}

/// Returns the user and the new process, or `None` if a limit is reached.
fn start(
    stream: tokio::net::UnixStream,
    running: &[(u32, Child)],
    arguments: &[OsString],
) -> io::Result<Option<(u32, Child)>> {
    let uid = stream.peer_cred()?.uid();
    let of_user = running.iter().filter(|(user, _)| *user == uid).count();
    if running.len() >= MAX_PROXIES || of_user >= MAX_PROXIES_PER_USER {
        tracing::warn!(uid, "too many job commands are running; refusing another");
        return Ok(None);
    }
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    let mut command = launch::own_command()?;
    command.args(arguments).stdin(OwnedFd::from(stream)).stdout(Stdio::null());
    // The proxy sends its warnings to the user.
    for variable in [log_file::FILE_ENV, "PLUMERIA_LOG", "PLUMERIA_LOG_FORMAT", "JOURNAL_STREAM"] {
        command.env_remove(variable);
    }
    Ok(Some((uid, command.env("NO_COLOR", "1").spawn()?)))
}
