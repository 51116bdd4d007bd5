//! Replays a job's chain of journals into a state machine. Each coordinator's journal counts up to
//! the offset at which its successor continued.

use std::sync::Arc;

use crate::{
    coordinator::{
        journal::{self, Begin, Entry, JournalReader},
        machine::StateMachine,
    },
    data::files::Files,
    error::Error,
    protocol::{election::Term, markers, spec::JobSpec},
};

/// Upper bound on the size of an [`Entry::Continued`].
const MAX_CONTINUED_BYTES: u64 = 4096;

/// Durable journal bytes that the coordinator sent in a ping.
pub(crate) struct PushedEntries {
    /// The term of the journal.
    pub(crate) term: Term,
    /// Offset of the bytes in the journal.
    pub(crate) from: u64,
    pub(crate) entries: Vec<u8>,
}

/// A copy of the job's state machine, built from the journals.
pub(crate) struct Replica {
    files: Arc<dyn Files>,
    job: u64,
    output: String,
    /// The term of the journal being read.
    term: Term,
    reader: JournalReader,
    /// `None` until the first entry has been replayed.
    machine: Option<(Begin, StateMachine)>,
    /// Number of entries replayed.
    entries: u64,
    /// The last term in which a task finished for the first time.
    last_progress_term: Term,
    pushed: Option<PushedEntries>,
}

impl Replica {
    /// Creates an empty replica of the job with this output directory.
    pub(crate) fn new(files: &Arc<dyn Files>, job: u64, output: &str) -> Self {
        let term = Term::default();
        let reader = JournalReader::new(String::new());
        let (files, output) = (files.clone(), output.to_owned());
        let (machine, last_progress_term, pushed) = (None, Term::default(), None);
        Self { files, job, output, term, reader, machine, entries: 0, last_progress_term, pushed }
    }

    /// The term and byte offset up to which the journals have been replayed.
    pub(crate) fn position(&self) -> (Term, u64) {
        (self.term, self.reader.consumed())
    }

    /// Supplies journal bytes, so that they need not be read from the file.
    pub(crate) fn push_entries(&mut self, pushed: PushedEntries) {
        self.pushed = Some(pushed);
    }

    /// Replays up to byte `length` of the journal of `term`, after any unread earlier journals.
    pub(crate) async fn follow(&mut self, term: Term, length: u64) -> Result<(), Error> {
        if self.term == term {
            return self.replay_to(length).await;
        }
        // Walk the chain backwards to the replica's current journal.
        let mut path = vec![(term, length)];
        let mut at = term;
        while let Some((after, length)) = self.predecessor(at).await? {
            path.push((after, length));
            if after == self.term {
                break;
            }
            at = after;
        }
        if self.machine.is_some() && path.last().map(|(term, _)| *term) != Some(self.term) {
            return Err(Error::Journal(format!(
                "the journal of term {} does not continue the journal of term {}",
                term.0, self.term.0
            )));
        }
        let mut before = 0;
        for (number, (term, length)) in path.into_iter().rev().enumerate() {
            if self.term != term {
                if number > 0 && self.reader.consumed() != before {
                    return Err(Error::Journal(format!(
                        "term {} continues at byte {before} of the journal of term {}, whose \
                         entries end at byte {}",
                        term.0,
                        self.term.0,
                        self.reader.consumed()
                    )));
                }
                self.term = term;
                self.reader = JournalReader::new(journal::path(&self.output, term));
            }
            self.replay_to(length).await?;
            before = length;
        }
        Ok(())
    }

    /// The term and valid length of the journal that precedes the journal of `term`.
    async fn predecessor(&self, term: Term) -> Result<Option<(Term, u64)>, Error> {
        let mut reader = JournalReader::new(journal::path(&self.output, term));
        if let Some(pushed) = self.pushed.as_ref().filter(|pushed| pushed.term == term) {
            reader.fill(pushed.from, &pushed.entries);
        }
        let length = if reader.is_empty() { MAX_CONTINUED_BYTES } else { 0 };
        // A `Begin` entry either does not fit in this length or is ignored here.
        match reader.take(self.files.as_ref(), length).await?.first() {
            Some(Entry::Continued { after, length }) => Ok(Some((*after, *length))),
            _ => Ok(None),
        }
    }

    /// Replays the current journal up to byte `length`.
    async fn replay_to(&mut self, length: u64) -> Result<(), Error> {
        if let Some(pushed) = self.pushed.take_if(|pushed| pushed.term == self.term) {
            self.reader.fill(pushed.from, &pushed.entries);
        }
        for entry in self.reader.take(self.files.as_ref(), length).await? {
            self.entries += 1;
            match (entry, &mut self.machine) {
                // The job's output was removed, and another job now uses the path.
                (Entry::Begin(begin), _) if begin.job != self.job => {
                    return Err(Error::NoJob(format!("{:016x}", self.job)));
                }
                (Entry::Begin(begin), none @ None) => {
                    begin.check()?;
                    let spec = JobSpec::decode(&begin.spec)?;
                    let machine = StateMachine::new(&spec, &begin);
                    *none = Some((*begin, machine));
                }
                (Entry::Continued { .. }, Some(_)) => {}
                (Entry::Worker { address }, Some((_, machine))) => machine.add_worker(address),
                (Entry::Read { map, ranges }, Some((_, machine))) => {
                    machine.ranges_read.add(map, ranges);
                }
                (Entry::Applied { at, event, counters, digest }, Some((_, machine))) => {
                    let (description, before) = (format!("{event:?}"), machine.finished_tasks());
                    machine.apply(world::Time(at), event, counters);
                    if machine.finished_tasks() > before {
                        self.last_progress_term = self.term;
                    }
                    if machine.digest() != digest {
                        return Err(Error::Diverged { entry: self.entries, event: description });
                    }
                }
                (entry, _) => {
                    return Err(Error::Journal(format!("unexpected entry {entry:?}")));
                }
            }
        }
        Ok(())
    }

    /// Replays all journals of the terms before `term`. Returns `None` if there is no journal,
    /// which means that the job is over.
    pub(crate) async fn catch_up(&mut self, term: Term) -> Result<Option<()>, Error> {
        let check_failed = |error| Error::files(format!("checking {}", self.output), error);
        if !markers::is_owned_by(self.files.as_ref(), &self.output, self.job)
            .await
            .map_err(check_failed)?
        {
            // The replayed journal may have been moved away. Start again, so that the first entry
            // of the journal now at this path identifies its job.
            *self = Self::new(&self.files, self.job, &self.output);
        }
        let terms = journal::terms(self.files.as_ref(), &self.output, term).await?;
        let Some(mut terms) = terms else { return Ok(None) };
        while let Some((last, _)) = terms.pop() {
            // A coordinator that died before its first entry was durable changed nothing.
            let mut reader = JournalReader::new(journal::path(&self.output, last));
            if reader.take(self.files.as_ref(), u64::MAX).await?.is_empty() {
                continue;
            }
            self.follow(last, u64::MAX).await?;
            return Ok(Some(()));
        }
        Ok(None)
    }

    /// The last term in which a task finished for the first time.
    pub(crate) fn last_progress_term(&self) -> Term {
        self.last_progress_term
    }

    /// The job's first entry and state machine, once the entry has been replayed.
    pub(crate) fn state(&self) -> Option<&(Begin, StateMachine)> {
        self.machine.as_ref()
    }

    /// The job's first entry, its state machine, and the position where the journals end.
    pub(crate) fn into_parts(self) -> Option<(Begin, StateMachine, (Term, u64))> {
        let at = self.position();
        self.machine.map(|(begin, machine)| (begin, machine, at))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use world::{Time, World};

    use super::{PushedEntries, Replica};
    use crate::{
        coordinator::{
            journal::{Begin, Entry, Journal, RecentEntries},
            machine::StateMachine,
            scheduler::{Event, WorkerNo},
        },
        data::{
            files::{Files, local::LocalFiles},
            input::plan::Split,
        },
        error::Error,
        protocol::{election::Term, spec::JobSpec},
    };

    struct Fixture {
        files: Arc<dyn Files>,
        output: String,
        begin: Begin,
        _dir: tempfile::TempDir,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let output = dir.path().join("out").display().to_string();
            let files: Arc<dyn Files> = Arc::new(LocalFiles::new(&World::real()));
            let splits = vec![Split::default(); 3];
            let begin = Begin::new(7, JobSpec::default().encode(), splits, vec!["w".to_owned()]);
            Self { files, output, begin, _dir: dir }
        }

        fn machine(&self) -> StateMachine {
            StateMachine::new(&JobSpec::default(), &self.begin)
        }

        fn first(&self) -> Entry {
            Entry::Begin(Box::new(self.begin.clone()))
        }

        async fn journal(&self, term: u64, first: &Entry) -> Journal {
            Journal::create(&self.files, &self.output, Term(term), first).await.unwrap()
        }

        /// Applies an event to the machine and commits it to the journal.
        async fn record_event(
            &self,
            machine: &mut StateMachine,
            journal: &mut Journal,
            slots: u32,
        ) {
            let event =
                Event::Joined { worker: WorkerNo(slots), incarnation: 1, slots, node: None };
            let at = machine.at().0 + 1;
            machine.apply(Time(at), event.clone(), None);
            let digest = machine.digest();
            journal.append(&Entry::Applied { at, event, counters: None, digest }).unwrap();
            journal.commit().await.unwrap();
        }
    }

    #[tokio::test]
    async fn replica_follows_across_terms() {
        let fixture = Fixture::new();
        let mut machine = fixture.machine();
        let mut first = fixture.journal(1, &fixture.first()).await;
        let mut replica = Replica::new(&fixture.files, 7, &fixture.output);
        for slots in 1..4 {
            fixture.record_event(&mut machine, &mut first, slots).await;
            replica.follow(Term(1), first.durable()).await.unwrap();
            assert_eq!(replica.position(), (Term(1), first.durable()));
        }
        // Later entries are ignored, because the successor continued from an earlier offset.
        let length = first.durable();
        fixture.record_event(&mut fixture.machine(), &mut first, 9).await;
        // A coordinator that died at once leaves an empty journal.
        fixture
            .files
            .create(&crate::coordinator::journal::path(&fixture.output, Term(4)))
            .await
            .unwrap();
        let continued = Entry::Continued { after: Term(1), length };
        let mut second = fixture.journal(5, &continued).await;
        fixture.record_event(&mut machine, &mut second, 4).await;
        replica.follow(Term(5), second.durable()).await.unwrap();
        let mut late = Replica::new(&fixture.files, 7, &fixture.output);
        assert_eq!(late.catch_up(Term(6)).await.unwrap(), Some(()));
        assert_eq!(late.position(), (Term(5), second.durable()));
        for replica in [replica, late] {
            let (begin, replayed, _) = replica.into_parts().unwrap();
            assert_eq!((begin, replayed.digest()), (fixture.begin.clone(), machine.digest()));
        }
    }

    #[tokio::test]
    async fn pushed_entries_avoid_file_reads() {
        let fixture = Fixture::new();
        let (mut machine, recent) = (fixture.machine(), Arc::new(RecentEntries::default()));
        let mut journal = fixture.journal(1, &fixture.first()).await.publish_to(&recent);
        let mut replica = Replica::new(&fixture.files, 7, "/nowhere");
        for slots in 1..4 {
            fixture.record_event(&mut machine, &mut journal, slots).await;
            let from = replica.position().1;
            let (entries, _) = recent.entries_for(from, journal.durable());
            replica.push_entries(PushedEntries { term: Term(1), from, entries });
            replica.follow(Term(1), journal.durable()).await.unwrap();
            assert_eq!(replica.position(), (Term(1), journal.durable()));
        }
    }

    /// A job with 20,000 small files has a first entry that is too large for a ping.
    #[tokio::test]
    async fn large_first_entry_does_not_stall_standby() {
        let mut fixture = Fixture::new();
        fixture.begin.workers.push("w".repeat(3 << 20));
        let recent = Arc::new(RecentEntries::default());
        let mut machine = fixture.machine();
        let mut journal = fixture.journal(1, &fixture.first()).await.publish_to(&recent);
        fixture.record_event(&mut machine, &mut journal, 1).await;
        let mut replica = Replica::new(&fixture.files, 7, &fixture.output);
        for _ in 0..3 {
            let from = replica.position().1;
            let (entries, length) = recent.entries_for(from, journal.durable());
            replica.push_entries(PushedEntries { term: Term(1), from, entries });
            replica.follow(Term(1), length).await.unwrap();
        }
        assert_eq!(replica.position(), (Term(1), journal.durable()));
    }

    #[tokio::test]
    async fn divergence_reports_the_entry() {
        let fixture = Fixture::new();
        let mut journal = fixture.journal(1, &fixture.first()).await;
        let event = Event::Joined { worker: WorkerNo(0), incarnation: 1, slots: 1, node: None };
        journal.append(&Entry::Applied { at: 1, event, counters: None, digest: 12345 }).unwrap();
        journal.commit().await.unwrap();
        let mut replica = Replica::new(&fixture.files, 7, &fixture.output);
        let error = replica.catch_up(Term(2)).await.unwrap_err();
        assert!(matches!(error, Error::Diverged { entry: 2, .. }), "{error}");
        assert!(error.to_string().contains("Joined"), "{error}");
    }

    #[tokio::test]
    async fn other_release_journal_is_rejected() {
        let rejection = async |version| {
            let mut fixture = Fixture::new();
            fixture.begin.version = version;
            let mut journal = fixture.journal(1, &fixture.first()).await;
            let event = Event::Joined { worker: WorkerNo(0), incarnation: 1, slots: 1, node: None };
            journal.append(&Entry::Applied { at: 1, event, counters: None, digest: 0 }).unwrap();
            journal.commit().await.unwrap();
            let mut replica = Replica::new(&fixture.files, 7, &fixture.output);
            let error = replica.catch_up(Term(2)).await.unwrap_err();
            assert!(matches!(error, Error::Release(_)), "{error}");
            error.to_string()
        };
        assert!(rejection(99).await.contains("version 99"));
        assert!(rejection(4).await.contains("version 4"));
    }

    #[tokio::test]
    async fn other_jobs_journal_is_rejected() {
        let fixture = Fixture::new();
        fixture.journal(1, &fixture.first()).await;
        let mut replica = Replica::new(&fixture.files, 8, &fixture.output);
        let error = replica.catch_up(Term(2)).await.unwrap_err();
        assert!(matches!(error, Error::NoJob(_)), "{error}");
    }

    #[tokio::test]
    async fn replaced_journal_is_not_resumed() {
        let fixture = Fixture::new();
        let mut machine = fixture.machine();
        let mut journal = fixture.journal(1, &fixture.first()).await;
        fixture.record_event(&mut machine, &mut journal, 1).await;
        let mut replica = Replica::new(&fixture.files, 7, &fixture.output);
        replica.follow(Term(1), journal.durable()).await.unwrap();
        fixture.files.rename(&fixture.output, &format!("{}-before", fixture.output)).await.unwrap();
        // Each job has its own term numbers.
        let other = Begin { job: 8, ..fixture.begin.clone() };
        fixture.journal(1, &Entry::Begin(Box::new(other))).await;
        let error = replica.catch_up(Term(2)).await.unwrap_err();
        assert!(matches!(error, Error::NoJob(_)), "{error}");
    }

    #[tokio::test]
    async fn missing_journal_means_job_is_over() {
        let fixture = Fixture::new();
        let mut replica = Replica::new(&fixture.files, 7, &fixture.output);
        assert_eq!(replica.catch_up(Term(2)).await.unwrap(), None);
        assert!(replica.into_parts().is_none());
    }
}
