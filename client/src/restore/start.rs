//! Begins a restore: takes the volume, checks that nothing would be lost, and marks it.

use std::{sync::Arc, time::Duration};

use blockstore::snapshot::{Command, MAIN_VOLUME, Snapshot, VolumeCommand, published_name};
use fs::{
    RestoreEvidence,
    freeze::Freeze,
    layout::{features::LOCK_SUPERBLOCK, restore_record::is_valid_label},
    restore::WriterWatch,
};
use lockservice::{Locks as _, Mode, Pin, Span};
use parking_lot::Mutex;

use super::{CANNOT_WRITE, Restore, credit::Credit, earlier::Earlier, survey::Survey};
use crate::{
    access::LOCK_RAW_WRITER,
    connect::Connector,
    error::{Context as _, Error},
    history::History,
    restore_mark,
    snapshot_names::unused_name,
    snapshots::{NOT_STOPPED, SnapshotSession, fs_error},
    volume_ref::VolumeRef,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CANNOT_LOCK: &str = "cannot lock the volume";

/// What to restore, and where.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    volume: String,
    size: Option<u64>,
    label: String,
    overwrite: bool,
    pub(super) note: Vec<u8>,
    /// The volume is not taken to hold the backup already.
    pub(super) is_forced: bool,
}

impl RestoreRequest {
    /// A restore into `volume`, which is a raw disk of `size` bytes, or with `None` a file system.
    /// `label` identifies the backup, with up to 32 ASCII letters and digits.
    #[must_use]
    pub fn new(volume: &str, size: Option<u64>, label: &str) -> Self {
        let (volume, label) = (volume.to_owned(), label.to_owned());
        Self { volume, size, label, overwrite: false, note: Vec::new(), is_forced: false }
    }

    /// Sets whether content that no restore has written may be replaced. A snapshot keeps it.
    #[must_use]
    pub fn overwrite(self, overwrite: bool) -> Self {
        Self { overwrite, ..self }
    }

    /// Makes the restore record `note`. With `is_forced`, it starts even if it was the last one.
    #[must_use]
    pub fn with_note(mut self, note: Vec<u8>, is_forced: bool) -> RestoreRequest {
        (self.note, self.is_forced) = (note, is_forced);
        self
    }
}

/// The result of [`Connector::begin_restore`].
pub enum RestoreStart {
    /// The volume has the content of the backup already, and so has this snapshot.
    UpToDate(Snapshot),
    /// The caller must write the blocks, and [close](Restore::close) the restore in any case.
    Started(Box<Restore>),
}

/// What [`Starter::run`] has found and done.
enum Prepared {
    UpToDate(Snapshot),
    Marked {
        writer_lock: Pin,
        survey: Box<Survey>,
        saved: Option<Snapshot>,
        evidence: RestoreEvidence,
        resume_at: u64,
    },
}

impl Connector {
    /// Begins a restore, and creates its volume if there is none. Workers of the volume are evicted,
    /// unless it holds the backup already.
    ///
    /// # Errors
    /// [`Error::Refused`] if the volume is in use, is of another kind or size, or has data that would
    /// be lost; otherwise the step that failed or timed out.
    #[world::compile_once]
    pub async fn begin_restore(&self, request: &RestoreRequest) -> Result<RestoreStart, Error> {
        if !is_valid_label(&request.label) {
            return Err(Error::Refused(format!("{:?} cannot identify a backup", request.label)));
        }
        self.require_operator()?;
        let mut connector = self.clone().with_volume(self.find_or_create(request).await?);
        connector.config.session.owner = format!("restore for {}", self.config.session.owner);
        let history = History::read(&connector).await?;
        let (clerk, disk) = connector.open_tool().await?;
        let mut session = SnapshotSession::attach(connector.clone(), clerk, disk);
        let mut starter =
            Starter { connector: &connector, session: &mut session, history, has_written: false };
        let prepared = starter.run(request).await;
        let has_written = starter.has_written;
        match prepared {
            Ok(Prepared::Marked { writer_lock, survey, saved, evidence, resume_at }) => {
                Ok(RestoreStart::Started(Box::new(Restore {
                    connector,
                    session,
                    writer_lock,
                    label: request.label.clone(),
                    history,
                    evidence,
                    earlier: survey.earlier.snapshots,
                    listed: Mutex::new(survey.differences),
                    saved,
                    resume_at,
                    credit: Credit::default(),
                })))
            }
            Ok(Prepared::UpToDate(snapshot)) => {
                session.close().await;
                Ok(RestoreStart::UpToDate(snapshot))
            }
            // The write may still be in flight, so the session must be fenced.
            Err(error) if has_written => {
                session.clerk.abandon();
                Err(error)
            }
            Err(error) => {
                session.close().await;
                Err(error)
            }
        }
    }

    async fn find_or_create(&self, request: &RestoreRequest) -> Result<VolumeRef, Error> {
        let RestoreRequest { volume: name, size, .. } = request;
        let mut catalog = self.catalog().await?;
        if name != MAIN_VOLUME && catalog.find_volume(name).is_none() {
            self.require_no_rights_to(name).await?;
            let request = self.world.rng().next_u64();
            let create = VolumeCommand::Create { request, name: name.clone(), size: *size };
            catalog = self.change_catalog(Command::Volume(create)).await?;
        }
        let volume = VolumeRef::find(&catalog, name)?;
        if volume.size == *size {
            return Ok(volume);
        }
        let kind = |size: Option<u64>| {
            size.map_or("a file system".to_owned(), |size| format!("a raw disk of {size} bytes"))
        };
        Err(Error::Refused(format!(
            "volume {name} is {}, and the backup is {}: restore into a new volume",
            kind(volume.size),
            kind(*size)
        )))
    }
}

struct Starter<'a> {
    connector: &'a Connector,
    session: &'a mut SnapshotSession,
    history: History,
    has_written: bool,
}

impl Starter<'_> {
    async fn run(&mut self, request: &RestoreRequest) -> Result<Prepared, Error> {
        let (connector, history, overwrite) = (self.connector, self.history, request.overwrite);
        let (clerk, disk) = (Arc::clone(&self.session.clerk), Arc::clone(&self.session.disk));
        let (world, volume) = (&connector.world, &connector.volume);
        // The locks of an interrupted restore are free once its lease has ended.
        let deadline = world.clock.now() + clerk.lease() + connector.config.timeout;
        let prepared = world.until(deadline, Freeze::prepare(world, &*clerk)).await;
        let mut freeze = prepared.or_unreachable(CANNOT_LOCK)?.map_err(fs_error)?;
        let writer_lock = self.lock_as_writer().await?;
        self.session.check_chains().await?;

        // A survey can take long. If no writer connects meanwhile, it need not hold up the snapshots
        // for read replicas.
        let watch = WriterWatch::start(&*clerk).await.map_err(fs_error)?;
        let is_quiet = || watch.as_ref().is_some_and(WriterWatch::is_quiet);
        let mut early = None;
        if is_quiet() {
            let survey = Survey::take(connector, &disk, history, overwrite).await;
            if is_quiet() {
                let survey = survey?;
                if let Some(current) = decide(volume, &survey, history, request)? {
                    return Ok(Prepared::UpToDate(current));
                }
                early = Some(survey);
            }
        }
        if early.is_none()
            && let Some(current) = self.find_current_beside_clients(request).await?
        {
            return Ok(Prepared::UpToDate(current));
        }

        let exclude = async {
            freeze.evict_clients().await?;
            // A client formats the volume under this lock.
            let span = Span::one(LOCK_SUPERBLOCK);
            Ok::<_, fs::Error>(clerk.acquire(span, span, Mode::Exclusive).await?)
        };
        let excluded = world.until(self.session.pause_deadline(), exclude).await;
        let superblock_lock = excluded.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;
        let survey = match early.filter(|_| is_quiet()) {
            Some(survey) => survey,
            None => Survey::take(connector, &disk, history, overwrite).await?,
        };
        if let Some(current) = decide(volume, &survey, history, request)? {
            return Ok(Prepared::UpToDate(current));
        }
        let saved = self.take_snapshots(&freeze, &survey).await?;
        let evidence = RestoreEvidence {
            map: history.map,
            last_loss: history.last_loss,
            // Covers all snapshots of the earlier content.
            revision: connector.catalog().await?.revision(),
            note: request.note.clone(),
        };
        let resume_at = self.mark((&request.label, &evidence), &survey).await?;
        drop(superblock_lock);
        freeze.release().await.map_err(fs_error)?;
        Ok(Prepared::Marked { writer_lock, survey: Box::new(survey), saved, evidence, resume_at })
    }

    /// The snapshot of the backup, if the volume equals it once its clients have written back. They
    /// are not evicted for that.
    async fn find_current_beside_clients(
        &self,
        request: &RestoreRequest,
    ) -> Result<Option<Snapshot>, Error> {
        let (connector, SnapshotSession { clerk, disk, .. }) = (self.connector, &*self.session);
        if request.is_forced
            || Earlier::read_from(connector, disk).await?.completed(&request.label).is_none()
        {
            return Ok(None);
        }
        let write_back = async {
            let mut freeze = Freeze::prepare(&connector.world, &**clerk).await?;
            freeze.stop_writers().await?;
            freeze.release().await
        };
        let written = connector.world.until(self.session.pause_deadline(), write_back).await;
        written.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;
        let survey = Survey::take(connector, disk, self.history, request.overwrite).await?;
        Ok(survey.current(&request.label, self.history).cloned())
    }

    /// Takes the lock that keeps out other restores and the writer of a raw volume. Does not wait in
    /// the queue, because that would revoke the lock from a running writer.
    async fn lock_as_writer(&self) -> Result<Pin, Error> {
        let (clock, clerk) = (&self.connector.world.clock, &self.session.clerk);
        let (locks, volume) = (&self.connector.cluster.locks, &self.connector.volume);
        let (deadline, mut is_logged) = (clock.now() + clerk.lease() * 2, false);
        loop {
            let attempt = clerk.try_acquire(Span::one(LOCK_RAW_WRITER), Mode::Exclusive).await;
            if let Some(pin) = attempt.or_failed(CANNOT_LOCK)? {
                return Ok(pin);
            }
            if clock.now() >= deadline {
                return Err(Error::Refused(format!(
                    "volume {} is being restored or exported by another command: see `plumeria \
                     sessions`",
                    volume.name
                )));
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!("the volume has another writer; waiting for the end of its lease");
            }
            // A dead export keeps its session until another client needs its locks.
            if volume.size.is_some()
                && let Err(error) = locks.expire_silent(volume.namespace, None, deadline).await
            {
                tracing::debug!(%error, "cannot expire the silent writer; will retry");
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Takes the snapshot that read replicas use during the restore. Returns the one that keeps the
    /// data which would be lost.
    async fn take_snapshots(
        &mut self,
        freeze: &Freeze<'_>,
        survey: &Survey,
    ) -> Result<Option<Snapshot>, Error> {
        let (catalog, volume) = (self.connector.catalog().await?, self.connector.volume.handle);
        let mut saved = None;
        if survey.loss.is_some() {
            let now = self.connector.world.clock.wall().seconds;
            let name = unused_name(&catalog, volume, "before-restore", now);
            saved = Some(self.session.take(freeze, &name).await?);
        }
        if !survey.is_unfinished && !catalog.published(volume).is_empty() {
            let name = published_name(self.session.fence());
            self.session.take(freeze, &name).await?;
        }
        Ok(saved)
    }

    /// Marks the volume as being restored. Returns the offset at which the restore continues.
    async fn mark(
        &mut self,
        (label, evidence): (&str, &RestoreEvidence),
        survey: &Survey,
    ) -> Result<u64, Error> {
        let (connector, disk) = (self.connector, Arc::clone(&self.session.disk));
        let last = survey.earlier.record.as_ref();
        let last =
            last.filter(|it| survey.is_unfinished && it.label == label && it.is_from(self.history));
        let resume_at = last.and_then(|last| last.done_below).unwrap_or(0);
        self.has_written = true;
        // The record comes first, so that the mark is never found with the progress of an older one.
        restore_mark::write_record(&*disk, (label, evidence), Some(resume_at)).await?;
        if connector.volume.size.is_none() {
            fs::restore::begin(&*disk).await.or_failed(CANNOT_WRITE)?;
            connector
                .mark_formatted(connector.world.clock.now() + connector.config.timeout)
                .await?;
        }
        connector.world.fault_point("restore: marked").await;
        Ok(resume_at)
    }
}

/// Refuses a restore that would lose data. Returns the snapshot of one that is not needed.
fn decide(
    volume: &VolumeRef,
    survey: &Survey,
    history: History,
    request: &RestoreRequest,
) -> Result<Option<Snapshot>, Error> {
    match &survey.loss {
        Some(loss) if !request.overwrite => Err(Error::Refused(format!(
            "volume {} {loss}: restore into a new volume, or add --overwrite",
            volume.name
        ))),
        _ => Ok(survey.current(&request.label, history).filter(|_| !request.is_forced).cloned()),
    }
}
