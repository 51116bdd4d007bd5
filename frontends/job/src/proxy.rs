//! Runs job commands through the job proxy of a local mount, for users who cannot read the node's key.
//! [`crate::proxy_server`] is the other side.

pub(crate) mod protocol;

use std::{
    io::{self, Write as _},
    os::{
        fd::{AsFd as _, OwnedFd},
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixStream},
    },
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::{self, MountEntry},
};
use mapreduce::{Submission, Summary, Upload, Watch};
use runtime::control;
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};

use self::protocol::{Answer, Event, MAX_UPLOAD_BYTES, Query, Request};

/// How long a mount gets to name its proxy.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(5);

const CLOSED: &str = "the mount's job proxy has closed the connection: the mount has stopped, or \
                      this user runs too many job commands at once";

/// Runs a job on the cluster's workers. Its progress appears in `watch`.
pub(crate) async fn submit(
    client: &Client,
    Submission { spec, uploads, .. }: Submission,
    timeout: Duration,
    watch: &Watch,
) -> Outcome<Summary> {
    let sizes: Vec<_> = uploads.iter().map(|it| (it.name.clone(), it.bytes.len() as u64)).collect();
    if sizes.iter().map(|(_, size)| size).sum::<u64>() > MAX_UPLOAD_BYTES {
        return Err(Failure::usage(format!(
            "without the node's key, a job can ship at most {} MiB: ship less, or run it as root",
            MAX_UPLOAD_BYTES >> 20
        )));
    }
    let request = Request::Submit { spec: Box::new(spec), uploads: sizes };
    let mut proxy = Connection::open(client, &request, &uploads, timeout)?;
    loop {
        match proxy.next().await? {
            Event::Status(status) => {
                watch.progress.send_replace(status.progress);
                watch.page.send_replace(*status);
            }
            Event::Summary(summary) => return Ok(summary),
            _ => {}
        }
    }
}

/// Asks the cluster's workers about jobs.
pub(crate) async fn query(client: &Client, query: Query, timeout: Duration) -> Outcome<Answer> {
    let mut proxy = Connection::open(client, &Request::Query(query), &[], timeout)?;
    loop {
        if let Event::Answer(answer) = proxy.next().await? {
            return Ok(answer);
        }
    }
}

struct Connection(Lines<BufReader<tokio::net::UnixStream>>);

impl Connection {
    /// Sends a request to the proxy of a mount of the client's volume.
    fn open(
        client: &Client,
        request: &Request,
        uploads: &[Upload],
        timeout: Duration,
    ) -> Outcome<Self> {
        let mounts = mount_table::all()?;
        let offers = mounts.iter().filter(|mount| mount.is_of_cluster(client.cluster));
        let offers = offers.filter_map(|mount| Offer::of(mount, client));
        let offer = offers.min_by_key(|offer| offer.is_read_only).ok_or_else(|| {
            Failure::usage(format!(
                "this user may not read the node's key, and no mount of volume {} runs jobs for \
                 users: run the command as root, or have root mount the whole volume without the \
                 option nojobs",
                client.volume()
            ))
        })?;
        let stream = offer.connect().or_fail(Kind::Failed, || {
            "cannot reach the mount's job proxy from this network namespace".into()
        })?;
        let send = || {
            stream.set_write_timeout(Some(timeout))?;
            protocol::send_root(&stream, offer.root.as_fd())?;
            protocol::write_line(&stream, request)?;
            uploads.iter().try_for_each(|upload| (&stream).write_all(&upload.bytes))
        };
        // A proxy that refuses the request closes its end early, and its reply says why.
        if let Err(error) = send() {
            tracing::debug!(%error, "cannot send the whole request to the job proxy");
            let _ = stream.shutdown(std::net::Shutdown::Write);
        }
        let stream = stream.set_nonblocking(true).and_then(|()| stream.try_into());
        let stream: tokio::net::UnixStream = stream.or_fail(Kind::Failed, || CLOSED.into())?;
        Ok(Self(BufReader::new(stream).lines()))
    }

    /// The next event, other than a line of the proxy's log or a failure.
    async fn next(&mut self) -> Outcome<Event> {
        loop {
            let line = self.0.next_line().await.ok().flatten();
            let line = line.ok_or_else(|| Failure::new(Kind::Failed, CLOSED))?;
            let event = serde_json::from_str(&line)
                .or_fail(Kind::Failed, || "the job proxy is from another release".into())?;
            match event {
                Event::Log(line) => console::output::notice(&line),
                Event::Failed(failed) => return Err(failed.into()),
                event => return Ok(event),
            }
        }
    }
}

/// A mount that has a job proxy.
struct Offer {
    /// The abstract name of the socket.
    socket: String,
    root: OwnedFd,
    is_read_only: bool,
}

impl Offer {
    fn of(mount: &MountEntry, client: &Client) -> Option<Self> {
        let daemon = control::daemon(&mount.mountpoint, MOUNT_TIMEOUT).ok()?;
        let (socket, origin) = daemon.job_proxy.zip(daemon.origin)?;
        if mount.is_partial || origin.volume != client.volume() {
            return None;
        }
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(&mount.mountpoint, flags, Mode::empty()).ok()?;
        let flags = rustix::fs::fstatvfs(&root).ok()?.f_flag;
        Some(Self { socket, root, is_read_only: flags.contains(StatVfsMountFlags::RDONLY) })
    }

    fn connect(&self) -> io::Result<UnixStream> {
        let stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(&self.socket)?)?;
        // Anyone can bind an abstract name that is free, as it is in another network namespace.
        if !rustix::net::sockopt::socket_peercred(&stream)?.uid.is_root() {
            return Err(io::Error::other("another user listens on its socket"));
        }
        Ok(stream)
    }
}
