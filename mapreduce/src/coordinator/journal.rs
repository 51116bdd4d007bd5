//! The job journal: the events that the coordinator applied, in order, each with a digest of the
//! resulting effects.
//!
//! Each coordinator writes its own file in the job's output directory. A successor's file starts by
//! naming the previous file and its valid length.
//!
//! An entry is an 8-byte header (length and CRC-32C, little-endian) followed by JSON. A torn or
//! corrupt entry at the end of a file was never acted on, so reading stops there. The JSON uses the
//! Rust names of fields and variants, which are therefore part of the format.

use std::sync::Arc;

use bytes::Bytes;
use fs::InodeNo;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::scheduler::{Event, Rules};
use crate::{
    bug::Bug,
    data::{counters::Counters, files::Files, input::plan::Split},
    error::Error,
    proto::RangeRead,
    protocol::{election::Term, spec::encoding::encoded_version},
};

/// The journal version. Increase it when the entry format, the state machine's behaviour or the spec
/// version changes: an older worker then leaves the job to others, instead of failing to decode it.
const VERSION: u32 = 8;
/// The last version with [`Rules::Version6`].
const UNSHARED_VERSION: u32 = 6;
/// The version of the first release. It differs from version 6 only in the encoding of the spec.
const MIN_VERSION: u32 = 5;
const HEADER_BYTES: usize = 8;
/// Maximum entry size. A larger length in a header means corruption.
const MAX_ENTRY_BYTES: usize = 1 << 30;
/// Size of one read, and the most bytes sent to a standby at once.
const READ_BYTES: u64 = 1 << 20;
/// Journal bytes kept in memory for standbys.
const MAX_RECENT_BYTES: usize = 8 << 20;

/// The first entry of a job's first journal. Holds every decision made outside the scheduler: the
/// random job ID, the input files and splits, and the sampled key ranges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Begin {
    pub(crate) version: u32,
    pub(crate) job: u64,
    /// The encoded job spec, as sent to workers.
    pub(crate) spec: Vec<u8>,
    pub(crate) splits: Vec<Split>,
    /// The initial workers.
    pub(crate) workers: Vec<String>,
    /// Whether workers that register later are added to the job.
    #[serde(default)]
    pub(crate) discovers: bool,
}

impl Begin {
    pub(crate) fn new(job: u64, spec: Vec<u8>, splits: Vec<Split>, workers: Vec<String>) -> Self {
        // A job keeps the journal version of its submitter's release.
        let version = match encoded_version(&spec) {
            0..9 => UNSHARED_VERSION,
            9 => 7,
            _ => VERSION,
        };
        Self { version, job, spec, splits, workers, discovers: false }
    }

    /// The rules by which the job is scheduled, whichever release coordinates it.
    pub(crate) fn rules(&self) -> Rules {
        if self.version <= UNSHARED_VERSION { Rules::Version6 } else { Rules::Current }
    }

    /// Whether the journal may have [`Entry::Read`], which a standby of release 0.6.0 cannot decode.
    pub(crate) const fn records_reads(&self) -> bool {
        self.version >= 8
    }

    /// Rejects a journal whose version this release cannot read.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if (MIN_VERSION..=VERSION).contains(&self.version) {
            return Ok(());
        }
        let supported = format!("this release reads {MIN_VERSION} to {VERSION}");
        Err(Error::Release(format!("the journal has version {}; {supported}", self.version)))
    }
}

/// A journal entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// The job started.
    Begin(Box<Begin>),
    /// A new coordinator continues after the first `length` bytes of the journal of term `after`.
    Continued { after: Term, length: u64 },
    /// A worker was added, with the next number.
    Worker { address: String },
    /// An attempt of a map has read these ranges.
    Read { map: u32, ranges: Vec<RangeRead> },
    /// An event was applied to the state machine.
    #[serde(rename = "Told")]
    Applied {
        /// Job time in nanoseconds.
        at: u64,
        event: Event,
        /// The counters of a finished attempt.
        counters: Option<Counters>,
        /// Digest of all effects so far.
        digest: u32,
    },
}

impl Entry {
    /// Appends the encoded entry to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        let text = serde_json::to_vec(self)
            .map_err(|error| Error::Journal(format!("cannot encode an entry: {error}")))?;
        out.extend_from_slice(&(text.len() as u32).to_le_bytes());
        out.extend_from_slice(&crc_fast::crc32_iscsi(&text).to_le_bytes());
        out.extend_from_slice(&text);
        Ok(())
    }

    /// Decodes the first entry and its length, or returns `None` if it is incomplete or corrupt.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Option<(Self, usize)>, Error> {
        let Some((header, rest)) = bytes.split_at_checked(HEADER_BYTES) else { return Ok(None) };
        let (length, crc) = header.split_at(4);
        let word = |bytes: &[u8]| bytes.try_into().map_or(0, u32::from_le_bytes);
        let length = word(length) as usize;
        if length == 0 || length > MAX_ENTRY_BYTES {
            return Ok(None);
        }
        let Some(text) = rest.get(..length) else { return Ok(None) };
        if crc_fast::crc32_iscsi(text) != word(crc) && !Bug::DamagedEntryTaken.is_enabled() {
            return Ok(None);
        }
        // The checksum is valid, so an unknown entry comes from another release.
        let entry = serde_json::from_slice(text)
            .map_err(|error| Error::Release(format!("unknown entry: {error}")))?;
        Ok(Some((entry, HEADER_BYTES + length)))
    }
}

/// The directory of a job's journals.
pub(crate) fn directory(output: &str) -> String {
    format!("{output}/_journal")
}

/// The path of one coordinator's journal.
pub(crate) fn path(output: &str, term: Term) -> String {
    format!("{}/{:020}", directory(output), term.0)
}

/// The term and size of each journal before `term`, oldest first. `None` if the journal directory
/// does not exist.
pub(crate) async fn terms(
    files: &dyn Files,
    output: &str,
    term: Term,
) -> Result<Option<Vec<(Term, u64)>>, Error> {
    let directory = directory(output);
    let failed = |error| Error::files(format!("listing {directory}"), error);
    let Some(stat) = files.stat(&directory).await.map_err(failed)? else {
        return Ok(None);
    };
    let mut terms = Vec::new();
    for entry in files.list(stat.ino).await.map_err(failed)? {
        let number = std::str::from_utf8(&entry.name).ok().and_then(|name| name.parse().ok());
        terms.extend(number.map(|number| (Term(number), entry.stat.size)));
    }
    terms.retain(|(before, _)| *before < term);
    terms.sort_unstable();
    Ok(Some(terms))
}

/// Creates an empty journal, so that a coordinator is counted even if it dies before its first
/// entry.
pub(crate) async fn claim(files: &dyn Files, output: &str, term: Term) -> Result<(), Error> {
    let path = path(output, term);
    let failed = |error| Error::files(format!("creating the journal {path}"), error);
    let ino = files.create(&path).await.map_err(failed)?;
    files.finish(ino).await.map_err(failed)
}

/// Removes the empty journal of a coordinator that leaves the job to other workers.
pub(crate) async fn unclaim(files: &dyn Files, output: &str, term: Term) -> Result<(), Error> {
    let path = path(output, term);
    match files.remove(&path).await {
        Ok(()) | Err(fs::Error::NotFound) => Ok(()),
        Err(error) => Err(Error::files(format!("removing the journal {path}"), error)),
    }
}

/// The tail of the journal in memory, as start offset and bytes, for sending to standbys. A standby
/// that read the file would take the lock from the writer, and a frozen standby would stall the
/// writer for a whole lease.
#[derive(Default)]
pub(crate) struct RecentEntries(Mutex<(u64, Vec<u8>)>);

impl RecentEntries {
    fn add(&self, at: u64, bytes: &[u8]) {
        let mut recent = self.0.lock();
        let (from, buffer) = &mut *recent;
        if *from + buffer.len() as u64 != at {
            buffer.clear();
        }
        if buffer.is_empty() {
            *from = at;
        }
        buffer.extend_from_slice(bytes);
        if buffer.len() > MAX_RECENT_BYTES {
            let old = buffer.len() - MAX_RECENT_BYTES / 2;
            buffer.drain(..old);
            *from += old as u64;
        }
    }

    /// The bytes to send to a standby that has replayed `replayed` of `length` durable bytes, and
    /// the offset to replay to. If no bytes are returned, the standby reads the file.
    pub(crate) fn entries_for(&self, replayed: u64, length: u64) -> (Vec<u8>, u64) {
        match self.since(replayed) {
            Some(entries) if !entries.is_empty() => {
                let follows = replayed + entries.len() as u64;
                (entries, follows)
            }
            _ => (Vec::new(), length),
        }
    }

    /// Up to [`READ_BYTES`] bytes from the entry boundary `offset`. `None` if those bytes are no
    /// longer in memory or the first entry is too large to send.
    fn since(&self, offset: u64) -> Option<Vec<u8>> {
        let recent = self.0.lock();
        let begin = offset.checked_sub(recent.0)? as usize;
        let rest = recent.1.get(begin..)?;
        let first = rest
            .first_chunk()
            .map_or(0, |length| HEADER_BYTES + u32::from_le_bytes(*length) as usize);
        (first <= READ_BYTES as usize).then(|| rest[..rest.len().min(READ_BYTES as usize)].to_vec())
    }
}

/// Writes the current coordinator's journal.
pub(crate) struct Journal {
    files: Arc<dyn Files>,
    path: String,
    ino: InodeNo,
    term: Term,
    /// Encoded entries that have not been written yet.
    pending: Vec<u8>,
    /// Durable length of the file.
    durable: u64,
    recent: Arc<RecentEntries>,
}

impl Journal {
    /// Creates a journal and durably writes `first`.
    pub(crate) async fn create(
        files: &Arc<dyn Files>,
        output: &str,
        term: Term,
        first: &Entry,
    ) -> Result<Self, Error> {
        let path = path(output, term);
        let failed = |error| Error::files(format!("creating the journal {path}"), error);
        files.make_private_directory(&directory(output)).await.map_err(failed)?;
        let ino = files.create(&path).await.map_err(failed)?;
        let mut journal = Self {
            files: files.clone(),
            path,
            ino,
            term,
            pending: Vec::new(),
            durable: 0,
            recent: Arc::default(),
        };
        journal.append(first)?;
        journal.commit().await?;
        Ok(journal)
    }

    /// Updates the path after the job's directory was renamed to `output`.
    pub(crate) fn moved_to(mut self, output: &str) -> Self {
        self.path = path(output, self.term);
        self
    }

    /// Publishes the journal's tail in `recent` from now on.
    pub(crate) fn publish_to(mut self, recent: &Arc<RecentEntries>) -> Self {
        let before = std::mem::take(&mut *self.recent.0.lock());
        *recent.0.lock() = before;
        self.recent = recent.clone();
        self
    }

    /// Buffers an entry for the next commit.
    pub(crate) fn append(&mut self, entry: &Entry) -> Result<(), Error> {
        entry.encode(&mut self.pending)
    }

    /// Makes all buffered entries durable.
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let bytes = Bytes::from(std::mem::take(&mut self.pending));
        let length = bytes.len() as u64;
        let written = self.files.write(self.ino, self.durable, bytes.clone()).await;
        let written = match written {
            Ok(()) => self.files.sync(self.ino).await,
            error => error,
        };
        let failed = |error| Error::files(format!("writing the journal {}", self.path), error);
        written.map_err(failed)?;
        self.recent.add(self.durable, &bytes);
        self.durable += length;
        Ok(())
    }

    /// Durable length in bytes, up to which standbys may replay.
    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    /// Bytes buffered for the next commit.
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Closes the file.
    pub(crate) async fn close(self) {
        if let Err(error) = self.files.finish(self.ino).await {
            tracing::debug!(%error, path = self.path, "cannot close the job journal");
        }
    }
}

/// Reads a journal incrementally as it grows.
pub(crate) struct JournalReader {
    path: String,
    /// Length of the entries returned so far.
    consumed: u64,
    /// Bytes read beyond `consumed`.
    rest: Vec<u8>,
}

impl JournalReader {
    pub(crate) fn new(path: String) -> Self {
        Self { path, consumed: 0, rest: Vec::new() }
    }

    /// Whether no bytes are buffered.
    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Length of the entries returned so far.
    pub(crate) fn consumed(&self) -> u64 {
        self.consumed
    }

    /// Buffers bytes that were received at offset `from`, unless they would leave a gap.
    pub(crate) fn fill(&mut self, from: u64, bytes: &[u8]) {
        let at = self.consumed + self.rest.len() as u64;
        let overlap = at.checked_sub(from).and_then(|overlap| usize::try_from(overlap).ok());
        if let Some(new) = overlap.and_then(|overlap| bytes.get(overlap..)) {
            self.rest.extend_from_slice(new);
        }
    }

    /// Returns the new complete entries within the first `length` bytes of the file.
    pub(crate) async fn take(
        &mut self,
        files: &dyn Files,
        length: u64,
    ) -> Result<Vec<Entry>, Error> {
        let failed = |error| Error::files(format!("reading the journal {}", self.path), error);
        let mut at = self.consumed + self.rest.len() as u64;
        let (mut ino, mut end) = (InodeNo(0), at);
        if at < length {
            let Some(stat) = files.stat(&self.path).await.map_err(failed)? else {
                return Err(Error::Journal(format!("{} does not exist", self.path)));
            };
            (ino, end) = (stat.ino, length.min(stat.size));
        }
        while at < end {
            let parts = files.read(ino, at, READ_BYTES.min(end - at)).await.map_err(failed)?;
            let before = at;
            for part in parts {
                at += part.len() as u64;
                self.rest.extend_from_slice(&part);
            }
            if at == before {
                break;
            }
        }
        let (mut entries, mut used) = (Vec::new(), 0);
        while let Some((entry, length)) = Entry::decode(&self.rest[used..])? {
            used += length;
            entries.push(entry);
        }
        self.rest.drain(..used);
        self.consumed += used as u64;
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::{Begin, Entry};
    use crate::{
        coordinator::scheduler::{Event, Sizes, WorkerNo},
        protocol::{election::Term, task::Task},
    };

    fn entries() -> Vec<Entry> {
        let event = Event::Done {
            worker: WorkerNo(3),
            task: Task::Map(7),
            attempt: 1,
            sizes: Sizes::new(&[0, 9]),
        };
        vec![
            Entry::Begin(Box::new(Begin::new(9, b"{}".to_vec(), Vec::new(), vec!["w".to_owned()]))),
            Entry::Continued { after: Term(3), length: 99 },
            Entry::Applied { at: 5, event, counters: None, digest: 77 },
        ]
    }

    #[test]
    fn entries_round_trip_and_torn_end_stops() {
        let mut bytes = Vec::new();
        let mut ends = Vec::new();
        for entry in entries() {
            entry.encode(&mut bytes).unwrap();
            ends.push(bytes.len());
        }
        for cut in 0..=bytes.len() {
            let (mut at, mut read) = (0, Vec::new());
            while let Some((entry, length)) = Entry::decode(&bytes[at..cut]).unwrap() {
                at += length;
                read.push(entry);
            }
            let whole = ends.iter().filter(|end| **end <= cut).count();
            assert_eq!(read, entries()[..whole], "cut at {cut}");
        }
    }

    #[test]
    fn json_names_are_stable() {
        let json: Vec<_> =
            entries().iter().map(|entry| serde_json::to_string(entry).unwrap()).collect();
        let expected = [
            concat!(
                r#"{"Begin":{"version":6,"job":9,"spec":[123,125],"splits":[],"workers":["w"],"#,
                r#""discovers":false}}"#,
            ),
            r#"{"Continued":{"after":3,"length":99}}"#,
            concat!(
                r#"{"Told":{"at":5,"event":{"Done":{"worker":3,"task":{"Map":7},"attempt":1,"#,
                r#""sizes":"aabo"}},"counters":null,"digest":77}}"#,
            ),
        ];
        assert_eq!(json, expected);
        let released = expected[0].replace(r#","discovers":false"#, "");
        assert_eq!(serde_json::from_str::<Entry>(&released).unwrap(), entries()[0]);
    }

    #[test]
    fn heartbeat_keeps_its_json_name() {
        let json = serde_json::to_string(&Event::Heartbeat { worker: WorkerNo(1) }).unwrap();
        assert_eq!(json, "{\"Heard\":{\"worker\":1}}");
    }

    #[test]
    fn corrupt_entry_ends_journal() {
        let mut bytes = Vec::new();
        entries()[1].encode(&mut bytes).unwrap();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            assert!(Entry::decode(&damaged).unwrap().is_none(), "byte {at}");
        }
        assert!(Entry::decode(&[0xff; 64]).unwrap().is_none());
        assert!(Entry::decode(&[0; 64]).unwrap().is_none());
    }
}
