//! The job proxy: runs one job command, with the node's key, for a local user who may not read it.
//!
//! The proxy trusts nothing that the user sends. The kernel names the user, whose permissions then
//! apply to every file of the job. A descriptor proves that the user can reach the whole mount, and
//! not only a bind mount of a part of it. No task ever runs in this process.

use std::{
    io::{self, BufRead as _, BufReader},
    os::{fd::AsFd as _, unix::net::UnixStream},
    sync::mpsc::{SyncSender, sync_channel},
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table::Origin,
};
use mapreduce::{JobRegistry, Submission, Summary, User, Watch};
use rustix::fs::{StatVfsMountFlags, fstat, fstatvfs, major, minor};
use wire::rights::JOB_RUNNERS;
use world::{World, mount_table::MINOR_BITS};

use crate::{
    proxy::protocol::{self, Event, Query, Request},
    query, submit,
};

/// The most events that wait for the user. Further progress reports and log lines are dropped.
const MAX_QUEUED_EVENTS: usize = 64;
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// Serves the user at the other end of standard input, who claims to use the mount that has the
/// kernel's `connection` and shows `origin`. A job runs to its end even if the user leaves.
#[world::compile_once]
pub async fn serve(world: &World, origin: &Origin, connection: u32, timeout: Duration) -> Outcome {
    let cannot = || "cannot use the connection to the user".to_owned();
    let stream = io::stdin().as_fd().try_clone_to_owned().or_fail(Kind::Failed, cannot)?;
    let stream = UnixStream::from(stream);
    let writer = stream.try_clone().or_fail(Kind::Failed, cannot)?;
    // A thread writes, so that a user who stops reading cannot stall the job while it holds locks.
    let (events, queued) = sync_channel(MAX_QUEUED_EVENTS);
    let (sent, all_sent) = tokio::sync::oneshot::channel();
    let write = move || {
        for event in queued {
            let is_last = !matches!(event, Event::Log(_) | Event::Status(_));
            if protocol::write_line(&writer, &event).is_err() || is_last {
                break;
            }
        }
        let _ = sent.send(());
    };
    world.tasks.thread("proxy-events", Box::new(write));
    forward_log(world, events.clone()).or_fail(Kind::Failed, cannot)?;
    let session = Session { world, origin, timeout, events: &events };
    let last = session.run(&stream, connection).await;
    let _ = events.send(last.unwrap_or_else(|failure| Event::Failed(failure.into())));
    let _ = all_sent.await;
    Ok(())
}

/// Sends this process's standard error to the user from now on.
fn forward_log(world: &World, events: SyncSender<Event>) -> io::Result<()> {
    let (reader, writer) = io::pipe()?;
    rustix::stdio::dup2_stderr(&writer)?;
    let forward = move || {
        for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
            let _ = events.try_send(Event::Log(String::from_utf8_lossy(&line).into_owned()));
        }
    };
    world.tasks.thread("proxy-log", Box::new(forward));
    Ok(())
}

struct Session<'a> {
    world: &'a World,
    origin: &'a Origin,
    timeout: Duration,
    events: &'a SyncSender<Event>,
}

impl Session<'_> {
    /// Returns the last event.
    async fn run(&self, stream: &UnixStream, connection: u32) -> Outcome<Event> {
        let invalid = || "the job proxy got an invalid request".to_owned();
        stream.set_read_timeout(Some(self.timeout)).or_fail(Kind::Failed, invalid)?;
        let user = peer(stream).or_fail(Kind::Failed, invalid)?;
        let is_read_only = receive_root(stream, connection).or_fail(Kind::Usage, invalid)?;
        let (request, uploads) =
            protocol::read_request(BufReader::new(stream)).or_fail(Kind::Usage, invalid)?;
        let only_reads =
            matches!(&request, Request::Query(query) if !matches!(query, Query::Kill(_)));
        if is_read_only && !only_reads {
            return Err(Failure::new(Kind::Failed, "the mount is read-only"));
        }
        let client = self.origin.client()?;
        match request {
            Request::Submit { mut spec, .. } => {
                spec.user = User { umask: spec.user.umask & 0o777, ..user };
                let submission =
                    Submission { spec: *spec, uploads, programs: JobRegistry::builtin() };
                self.submit(&client, submission).await.map(Event::Summary)
            }
            Request::Query(query) => {
                let answer = query::ask_workers(self.world, &client, query, self.timeout, user.uid);
                let answer = self.world.until(self.world.clock.now() + self.timeout, answer).await;
                answer
                    .or_fail(Kind::Unreachable, || "the workers did not answer".into())?
                    .map(Event::Answer)
            }
        }
    }

    async fn submit(&self, client: &Client, submission: Submission) -> Outcome<Summary> {
        client::tls::enable(self.world, client)?;
        let credentials = wire::tls::credentials(self.world);
        if !credentials.is_some_and(|own| own.principal().has_any(JOB_RUNNERS)) {
            let message =
                "this node may not run jobs: root must join it with a token for the role jobs";
            return Err(Failure::new(Kind::Failed, message));
        }
        let watch = Watch::default();
        let mut status = watch.page.subscribe();
        let report = async {
            while status.changed().await.is_ok() {
                let latest = Box::new(status.borrow_and_update().clone());
                let _ = self.events.try_send(Event::Status(latest));
                self.world.clock.sleep(STATUS_INTERVAL).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            result = submit::on_cluster(self.world, client, None, submission, self.timeout, &watch) => result,
            result = report => result,
        }
    }
}

/// The user at the other end of `stream`.
fn peer(stream: &UnixStream) -> io::Result<User> {
    let credentials = rustix::net::sockopt::socket_peercred(stream)?;
    let groups = world::peer_groups(stream.as_fd())?;
    Ok(User { uid: credentials.uid.as_raw(), gid: credentials.gid.as_raw(), groups, umask: 0 })
}

/// Checks the root of the mount, as the user has it. Returns whether that is read-only.
fn receive_root(stream: &UnixStream, connection: u32) -> io::Result<bool> {
    let descriptor = protocol::receive_root(stream)?;
    let stat = fstat(&descriptor)?;
    let device = major(stat.st_dev) << MINOR_BITS | minor(stat.st_dev);
    if (device, stat.st_ino) != (connection, fs::InodeNo::ROOT.0) {
        return Err(io::Error::other("jobs need a mount of the whole volume"));
    }
    Ok(fstatvfs(&descriptor)?.f_flag.contains(StatVfsMountFlags::RDONLY))
}
