//! The control socket of a mount. Its name is the number of the kernel's connection, so it is found
//! from any mount of the file system, in any mount namespace that shares the directory.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use client::failure::{Failure, Kind, Outcome};
use fuse::Mounted;
use runtime::{control, logs::ensure_private_dir};
use rustix::process::geteuid;
use tokio::net::{UnixListener, UnixStream};
use world::World;

use super::{channel::Channel, message::Message};

const ROOT_DIRECTORY: &str = "/run/plumeria-mounts";
/// How long a peer may take to send its request, or a daemon to describe itself.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after `accept` has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The directories for the sockets of `user`, the best first. A user's runtime directory is removed
/// at logout, which the mount may outlive.
fn directories(user: u32) -> [PathBuf; 2] {
    let temporary = format!("/tmp/plumeria-mounts-{user}").into();
    match user {
        0 => [ROOT_DIRECTORY.into(), temporary],
        _ => [temporary, format!("/run/user/{user}/plumeria-mounts").into()],
    }
}

fn file_name(connection: u32) -> String {
    format!("{connection}.sock")
}

/// Removes the socket of this user's mount, whose daemon is about to be killed. The mount must still
/// exist, so that no other mount has the number of its connection.
pub fn remove_socket(mounted: &Mounted) {
    for directory in directories(geteuid().as_raw()) {
        let _ = std::fs::remove_file(directory.join(file_name(mounted.connection)));
    }
}

/// A listening socket. Dropping it removes the file, unless a successor has replaced that.
pub(super) struct ControlSocket {
    listener: UnixListener,
    path: PathBuf,
    inode: u64,
}

impl ControlSocket {
    /// Listens for the kernel's `connection`, instead of any earlier daemon.
    pub(super) fn bind(world: &World, connection: u32) -> io::Result<Self> {
        let mut error = io::Error::other("no private directory is available");
        for directory in directories(geteuid().as_raw()) {
            if ensure_private_dir(&directory) {
                let temporary = directory.join(format!("{:016x}.new", world.rng().next_u64()));
                match Self::bind_as(&temporary, directory.join(file_name(connection))) {
                    Ok(socket) => return Ok(socket),
                    Err(cause) => error = cause,
                }
                let _ = std::fs::remove_file(temporary);
            }
        }
        Err(error)
    }

    fn bind_as(temporary: &Path, path: PathBuf) -> io::Result<Self> {
        let listener = UnixListener::bind(temporary)?;
        let inode = temporary.metadata()?.ino();
        std::fs::rename(temporary, &path)?;
        Ok(Self { listener, path, inode })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Waits for a request of this user or of root.
    pub(super) async fn accept(&self, world: &World) -> (Channel, Message) {
        loop {
            let peer = match self.listener.accept().await {
                Ok((stream, _)) => Channel::from(stream),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection on the control socket");
                    world.clock.sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            if !peer.peer_user().is_ok_and(|user| user == 0 || user == geteuid().as_raw()) {
                continue;
            }
            match world.until(world.clock.now() + REQUEST_TIMEOUT, peer.receive()).await {
                Ok(Ok(request)) => return (peer, request.message),
                Ok(Err(error)) => {
                    let reason = format!("the daemon cannot read the request: {error}");
                    peer.notify(world, &Message::Refused { reason }).await;
                }
                Err(_) => {}
            }
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        if self.path.metadata().is_ok_and(|found| found.ino() == self.inode) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Connects to the socket `path`, on which a process of `user` must listen.
pub(super) async fn connect_to(path: &Path, user: u32) -> io::Result<Channel> {
    let channel = Channel::from(UnixStream::connect(path).await?);
    if channel.peer_user()? != user {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "it belongs to another user"));
    }
    Ok(channel)
}

/// Connects to the daemon of `mounted`.
pub(crate) async fn connect(world: &World, mounted: &Mounted) -> Outcome<Channel> {
    let me = geteuid().as_raw();
    let user = owner(mounted).unwrap_or(me);
    if me != 0 && me != user {
        return Err(Failure::new(Kind::Failed, "only the user who has mounted it, or root, may"));
    }
    let paths = directories(user).map(|directory| directory.join(file_name(mounted.connection)));
    if let Some(channel) = connect_to_any(&paths, user).await {
        return Ok(channel);
    }
    let path = mounted.path.clone();
    let daemon = world.blocking(move || control::daemon(&path, REQUEST_TIMEOUT)).await;
    if let Some(pid) = daemon.as_ref().ok().and_then(control::Daemon::local_pid) {
        let task = world::procfs::Task::of(pid);
        let in_its_root = |path: PathBuf| task.path(&format!("root{}", path.display()));
        if let Some(channel) = connect_to_any(&paths.map(in_its_root), user).await {
            return Ok(channel);
        }
    }
    let reason = match daemon {
        Err(control::Error::Dead) => "its daemon has died; mount it again".to_owned(),
        _ => format!(
            "its daemon has no control socket in {}. Containers must share that directory. The \
             daemon of a backup, or of an earlier release, cannot be replaced: unmount and mount again",
            directories(user)[0].display()
        ),
    };
    Err(Failure::new(Kind::Failed, reason))
}

async fn connect_to_any(paths: &[PathBuf], user: u32) -> Option<Channel> {
    for path in paths {
        match connect_to(path, user).await {
            Ok(channel) => return Some(channel),
            Err(error) => tracing::debug!(%error, ?path, "no control socket"),
        }
    }
    None
}

/// The user who has mounted `mounted`, from its option `user_id`.
fn owner(mounted: &Mounted) -> Option<u32> {
    use world::mount_table::{MINOR_BITS, MOUNTINFO};
    let table = std::fs::read(MOUNTINFO).ok()?;
    let table = String::from_utf8_lossy(&table);
    let number = mounted.connection;
    let device = format!("{}:{}", number >> MINOR_BITS, number % (1 << MINOR_BITS));
    let row = table.lines().find(|row| row.split(' ').nth(2) == Some(&device))?;
    let mut options = row.rsplit(' ').next()?.split(',');
    options.find_map(|option| option.strip_prefix("user_id=")?.parse().ok())
}
