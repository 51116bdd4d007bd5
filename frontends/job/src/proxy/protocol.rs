//! The messages between a user's command and the job proxy.
//!
//! The command sends one byte with a descriptor of the mount's root, then a [`Request`] as a line of
//! JSON, then the contents of the shipped files. The proxy replies with one [`Event`] on each line.

use std::{
    io::{self, BufRead, IoSlice, IoSliceMut, Read as _, Write},
    mem::MaybeUninit,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use client::failure::{Failure, Kind};
use mapreduce::{JobInfo, JobSpec, JobStatus, Log, Summary, Upload};
use runtime::parent::exit_code;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

/// The limits on a request and on its shipped files, which the proxy holds in memory.
const MAX_REQUEST_BYTES: u64 = 16 << 20;
pub(crate) const MAX_UPLOAD_BYTES: u64 = 256 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Runs a job. Of the spec's user, only the umask counts.
    ///
    /// A proxy of 0.6.0 would make a job of its own release. It refuses this request, and its message
    /// quotes the name. The aliases are the names that 0.6.0 sends.
    #[serde(
        rename = "a job of a newer release than the mount's: have root run `plumeria reload`",
        alias = "Submit",
        alias = "a job with options that need a newer mount: have root mount the volume again"
    )]
    Submit {
        spec: Box<JobSpec>,
        /// The names and the sizes of the shipped files.
        uploads: Vec<(String, u64)>,
    },
    Query(Query),
}

const _: () = assert!(
    wire::VERSIONS.oldest.0 < wire::Version(10).0,
    "no peer sends the aliases of `Request::Submit`: delete them"
);

/// A request about jobs. A job is named by its ID or a prefix of that.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Lists the running jobs.
    Running,
    /// Lists the recently finished jobs.
    History,
    /// Finds a job.
    Status(String),
    /// Finds a job and kills it.
    Kill(String),
    /// Finds a job and reads its logs.
    Logs(String),
}

/// The result of a [`Query`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Answer {
    /// The listed jobs, or the one that was found.
    pub jobs: Vec<JobInfo>,
    /// The logs, if they were asked for.
    pub logs: Vec<Log>,
    /// The user of each job, if that is known.
    #[serde(default)]
    pub uids: std::collections::BTreeMap<u64, u32>,
}

/// A message of the proxy. One of the last three ends the connection.
#[derive(Serialize, Deserialize)]
pub(crate) enum Event {
    /// A line of the proxy's log.
    Log(String),
    Status(Box<JobStatus>),
    Summary(Summary),
    Answer(Answer),
    Failed(Failed),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Failed {
    exit_code: u8,
    message: String,
}

impl From<Failure> for Failed {
    fn from(failure: Failure) -> Self {
        Self { exit_code: exit_code(failure.kind), message: format!("{failure:#}") }
    }
}

impl From<Failed> for Failure {
    fn from(failed: Failed) -> Self {
        let mut kinds = [Kind::Usage, Kind::Unreachable].into_iter();
        let kind = kinds.find(|kind| exit_code(*kind) == failed.exit_code);
        Self::new(kind.unwrap_or(Kind::Failed), failed.message)
    }
}

pub(crate) fn write_line(mut writer: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    writer.write_all(&line)
}

/// Reads a request and its shipped files.
pub(crate) fn read_request(mut reader: impl BufRead) -> io::Result<(Request, Vec<Upload>)> {
    let mut line = Vec::new();
    reader.by_ref().take(MAX_REQUEST_BYTES).read_until(b'\n', &mut line)?;
    let request: Request = serde_json::from_slice(&line)?;
    let Request::Submit { uploads: sizes, .. } = &request else {
        return Ok((request, Vec::new()));
    };
    let (mut uploads, mut reader) = (Vec::new(), reader.take(MAX_UPLOAD_BYTES));
    for (name, size) in sizes {
        let mut bytes = Vec::new();
        if reader.by_ref().take(*size).read_to_end(&mut bytes)? as u64 != *size {
            return Err(io::Error::other("the shipped files are incomplete or too large"));
        }
        uploads.push(Upload { name: name.clone(), bytes: bytes.into() });
    }
    Ok((request, uploads))
}

pub(crate) fn send_root(stream: &UnixStream, root: BorrowedFd<'_>) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let descriptors = [root];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

pub(crate) fn receive_root(stream: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let root = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    root.ok_or_else(|| io::Error::other("no descriptor of the mount was sent"))
}
