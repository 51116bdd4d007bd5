//! Records the operations of all workers and builds the histories for the linearizability checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    check::{atomic::Step, foreign::ForeignData},
    events,
    model::{Access, Accesses, CLIENT_BITS, File, Register, RegisterOp, client_of},
};
use crate::{
    Counters,
    linearizability::{Operation, Outcome},
    runtime::simulation::Trace,
};

/// The scope of a sync. Every sync covers all names, because a mount has one journal.
#[derive(Clone, Copy)]
pub(super) enum SyncScope {
    Names,
    File(File),
    All,
    /// No sync, but proof that the client had nothing unsaved.
    Reconnection,
}

impl SyncScope {
    fn covers(self, register: Register) -> bool {
        match (self, register) {
            (Self::All | Self::Reconnection, _) | (_, Register::Name(..)) => true,
            (Self::Names, _) => false,
            (Self::File(file), Register::Sector(of, _) | Register::Size(of)) => file == of,
        }
    }

    /// The effect on a register that the scope covers.
    const fn access(self, register: Register) -> Access {
        match (self, register) {
            (Self::Reconnection, _) => Access::Sync,
            (_, Register::Name(..)) => Access::SyncName,
            (Self::File(_), _) => Access::SyncFile,
            (Self::Names | Self::All, _) => Access::Sync,
        }
    }
}

/// Returns whether an operation failed because it reached a deadline.
pub(super) fn is_timeout(error: &fs::Error) -> bool {
    matches!(
        error,
        fs::Error::Late(_)
            | fs::Error::Lock(lockservice::Error::Deadline)
            | fs::Error::Disk(blockstore::Error::Stalled { .. })
    )
}

/// A completed sync.
struct Synced {
    client: u64,
    scope: SyncScope,
    when: (u64, u64),
    /// The files and directories that the sync leaves out, by inode number.
    except: BTreeSet<u64>,
}

impl Synced {
    fn covers(&self, register: Register) -> bool {
        let ino = match register {
            Register::Name(directory, _) => directory,
            Register::Sector(file, _) | Register::Size(file) => file.ino,
        };
        self.scope.covers(register) && !self.except.contains(&ino)
    }
}

/// A forwarded append that its holder may have shown to readers, and then lost in a crash.
struct LostAppend {
    appender: u64,
    accesses: Accesses,
    /// The call, and the time after which the holder cannot have performed it.
    when: (u64, Option<u64>),
}

/// An operation in flight.
struct InFlight {
    client: u64,
    called: u64,
    intended: Accesses,
}

/// The operations, syncs and client deaths of one schedule. Times are nanoseconds of true time.
#[derive(Default)]
pub(super) struct Recorder {
    /// Tells the workers to start no further operations.
    pub(super) stop: bool,
    /// The time since which no fault has been active: zero before the first fault, and `u64::MAX`
    /// during the fault phase.
    pub(super) faults_end: u64,
    /// Describes an operation that timed out although no fault was active.
    pub(super) stall: Option<String>,
    value: u64,
    operations: Vec<Operation<RegisterOp, ()>>,
    /// The accesses to names again, grouped by operation.
    steps: Vec<Operation<Step, ()>>,
    pub(super) foreign: ForeignData,
    syncs: Vec<Synced>,
    lost_appends: Vec<LostAppend>,
    /// By client: how often it has reconnected after a loss.
    losses: BTreeMap<u64, u64>,
    /// By name: the earliest time at which the client may have died.
    deaths: BTreeMap<u64, u64>,
    /// How often a mount reconnected after losing its lease.
    pub(super) reconnections: u64,
    /// The number of appends that the holder of the file's lock performed for another mount.
    pub(super) forwarded_appends: u64,
    /// See [`super::events`].
    pub(super) events: Counters,
    /// Clients that have failed for good and have not been replaced yet.
    pub(super) lost: BTreeSet<u64>,
    /// By name: the start of the client's latest operation that completed under its lease.
    last: BTreeMap<u64, u64>,
    in_flight: BTreeMap<u64, InFlight>,
    started: u64,
    trace: Trace,
}

impl Recorder {
    pub(super) fn new(lines: Option<usize>) -> Self {
        Self { trace: Trace::new(lines), ..Self::default() }
    }

    /// Returns a unique value that is about to be written to the file `to`.
    pub(super) fn next_value(&mut self, to: File) -> u64 {
        self.value += 1;
        self.foreign.record_write(self.value, to);
        self.value
    }

    /// The current name of a client in the history.
    fn name_of(&self, client: u64) -> u64 {
        let client = client_of(client);
        client | (self.losses.get(&client).copied().unwrap_or_default() << CLIENT_BITS)
    }

    pub(super) fn count_event(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    /// Returns the number of recorded register accesses.
    pub(super) fn count(&self) -> u64 {
        self.operations.len() as u64
    }

    /// Records the start of an operation and returns its id.
    pub(super) fn begin(&mut self, client: u64, called: u64) -> u64 {
        self.started += 1;
        let client = self.name_of(client);
        self.in_flight.insert(self.started, InFlight { client, called, intended: Vec::new() });
        self.started
    }

    /// Records the accesses that an operation is about to attempt.
    pub(super) fn set_intent(&mut self, operation: u64, accesses: &[(Register, Access)]) {
        if let Some(in_flight) = self.in_flight.get_mut(&operation) {
            in_flight.intended = accesses.to_vec();
        }
    }

    /// Records an operation's intermediate observations. The rest of it starts at `now`.
    pub(super) fn record_partial(&mut self, operation: u64, now: u64, accesses: Accesses) {
        let Some(in_flight) = self.in_flight.get_mut(&operation) else { return };
        let (client, called) = (in_flight.client, std::mem::replace(&mut in_flight.called, now));
        self.record_completed(client, accesses, (called, now));
    }

    /// Records the successful end of an operation.
    pub(super) fn end(&mut self, operation: u64, accesses: Accesses, (called, at): (u64, u64)) {
        let Some(InFlight { client, called: since, .. }) = self.in_flight.remove(&operation) else {
            return;
        };
        self.record_completed(client, accesses, (called.max(since), at));
    }

    /// Records a failed operation. Its intended accesses have an unknown outcome, and
    /// cannot take effect after `until`.
    pub(super) fn fail(&mut self, operation: u64, until: Option<u64>) {
        if let Some(in_flight) = self.in_flight.remove(&operation) {
            self.record_unknown(in_flight, until);
        }
    }

    /// Records a stall if an operation timed out although no fault was active since `called`.
    pub(super) fn check_for_stall(&mut self, client: u64, called: u64, error: &fs::Error) {
        if is_timeout(error) && called >= self.faults_end {
            self.stall = Some(format!("no fault is active, but on client {client}: {error}"));
        }
    }

    fn record_unknown(
        &mut self,
        InFlight { client, called, intended }: InFlight,
        until: Option<u64>,
    ) {
        let is_append = intended.iter().any(|(_, access)| matches!(access, Access::Extend(_)));
        if is_append {
            self.record_lost_append(client, intended.clone(), (called, None));
        }
        // The holder may still perform an append whose mount has stopped.
        let until = until.filter(|_| !is_append);
        self.record(client, intended, called, Outcome::Unknown { until });
    }

    /// Allows an append of `appender` to appear as an unsynced change of any client that dies.
    pub(super) fn record_lost_append(
        &mut self,
        appender: u64,
        accesses: Accesses,
        when: (u64, Option<u64>),
    ) {
        let appender = self.name_of(appender);
        self.lost_appends.push(LostAppend { appender, accesses, when });
    }

    fn record(&mut self, client: u64, accesses: Accesses, called: u64, outcome: Outcome<()>) {
        let of_names = |(register, _): &(Register, Access)| matches!(register, Register::Name(..));
        let names: Accesses = accesses.iter().copied().filter(of_names).collect();
        for (register, access) in accesses {
            let input = RegisterOp { client, register, access };
            self.operations.push(Operation { client, called, input, outcome: outcome.clone() });
        }
        if !names.is_empty() {
            let input = Step { client, accesses: names };
            self.steps.push(Operation { client, called, input, outcome });
        }
    }

    /// Returns whether no operation is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    fn record_completed(&mut self, client: u64, accesses: Accesses, (called, at): (u64, u64)) {
        // An operation that outlasts a reconnection can only have read the kernel's caches since.
        let client = self.name_of(client);
        // A sync with nothing to write succeeds even without a lease.
        if !accesses.is_empty() {
            let last = self.last.entry(client).or_default();
            *last = called.max(*last);
        }
        self.record(client, accesses, called, Outcome::Returned { at, output: () });
    }

    pub(super) fn synced(&mut self, client: u64, scope: SyncScope, when: (u64, u64)) {
        let client = self.name_of(client);
        self.syncs.push(Synced { client, scope, when, except: BTreeSet::new() });
    }

    /// Records that a client reconnected with nothing unsaved.
    ///
    /// This counts as a sync of everything and not as a death: the checks fail if any earlier change
    /// of the client is missing.
    pub(super) fn reconnected(&mut self, client: u64, now: u64) {
        self.reconnections += 1;
        self.synced(client, SyncScope::Reconnection, (now, now));
        self.log(Duration::from_nanos(now), || format!("client {client} reconnected"));
    }

    /// Records that a client has lost its session, and reports lost changes only for the inodes
    /// `lost`. The checks fail if any other change of the client is missing.
    pub(super) fn lost_only(&mut self, client: u64, lost: BTreeSet<u64>, now: u64) {
        self.count_event(events::REPORTED_LOSSES);
        self.log(Duration::from_nanos(now), || format!("client {client} lost changes of {lost:?}"));
        let (client, scope) = (self.name_of(client), SyncScope::Reconnection);
        self.syncs.push(Synced { client, scope, when: (now, now), except: lost });
    }

    /// As [`Self::lost_only`], for a client that continues in a new session.
    pub(super) fn reconnected_after_loss(&mut self, client: u64, lost: BTreeSet<u64>, now: u64) {
        self.lost_only(client, lost, now);
        self.session_ended(client);
        *self.losses.entry(client).or_default() += 1;
        self.count_event(events::RECONNECTIONS_AFTER_LOSS);
    }

    /// Records that a client has failed for good and must be replaced.
    pub(super) fn lost(&mut self, client: u64) {
        if self.session_ended(client) {
            self.lost.insert(client);
        }
    }

    /// Records the end of a client's session. Returns false if it was already recorded.
    pub(super) fn session_ended(&mut self, client: u64) -> bool {
        let client = self.name_of(client);
        // Changes that were not durable may have been lost at any time since its last operation.
        let last = self.last.get(&client).copied().unwrap_or_default();
        self.deaths.insert(client, last).is_none()
    }

    /// Records that a client was killed, so its operations in flight never complete. It may have
    /// been frozen and recovered earlier, so its death can be any time after its last operation.
    pub(super) fn died(&mut self, client: u64, now: u64) {
        self.session_ended(client);
        let own =
            self.in_flight.extract_if(.., |_, in_flight| client_of(in_flight.client) == client);
        let own: Vec<InFlight> = own.map(|(_, in_flight)| in_flight).collect();
        for in_flight in own {
            // The operation cannot take effect after the kill.
            self.record_unknown(in_flight, Some(now));
        }
    }

    pub(super) fn log(&mut self, now: Duration, line: impl FnOnce() -> String) {
        self.trace.log_at(now, line);
    }

    pub(super) fn is_tracing(&self) -> bool {
        self.trace.is_enabled()
    }

    pub(super) fn take_trace(&mut self) -> Vec<String> {
        self.trace.take()
    }

    /// Returns the history of register accesses, including syncs and deaths.
    pub(super) fn history(&self) -> Vec<Operation<RegisterOp, ()>> {
        let mut history = self.operations.clone();
        for LostAppend { appender, accesses, when: (called, until) } in &self.lost_appends {
            for &client in self.deaths.keys().filter(|client| *client != appender) {
                history.extend(accesses.iter().map(|&(register, access)| Operation {
                    client,
                    called: *called,
                    input: RegisterOp { client, register, access },
                    outcome: Outcome::Unknown { until: *until },
                }));
            }
        }
        let mut touched: BTreeMap<u64, BTreeSet<Register>> = BTreeMap::new();
        for operation in &history {
            touched.entry(operation.client).or_default().insert(operation.input.register);
        }
        let none = BTreeSet::new();
        for sync @ Synced { client, scope, when: (called, at), .. } in &self.syncs {
            let own = touched.get(client).unwrap_or(&none).iter();
            for register in own.filter(|register| sync.covers(**register)) {
                let access = scope.access(*register);
                let input = RegisterOp { client: *client, register: *register, access };
                let outcome = Outcome::Returned { at: *at, output: () };
                history.push(Operation { client: *client, called: *called, input, outcome });
            }
        }
        for (client, called) in &self.deaths {
            for register in touched.get(client).unwrap_or(&none) {
                let since = (*called).max(self.last_sync(*client, *register));
                let op = RegisterOp { client: *client, register: *register, access: Access::Die };
                history.push(death(op, (*client, since)));
            }
        }
        history
    }

    /// Returns the start of the client's last sync that covers `register`.
    fn last_sync(&self, client: u64, register: Register) -> u64 {
        let own = self.syncs.iter().filter(|sync| sync.client == client);
        own.filter(|sync| sync.covers(register)).map(|sync| sync.when.0).max().unwrap_or(0)
    }

    /// Returns the history of namespace operations, including deaths.
    pub(super) fn steps(&mut self) -> Vec<Operation<Step, ()>> {
        let mut steps = std::mem::take(&mut self.steps);
        let mut touched: BTreeMap<u64, BTreeSet<Register>> = BTreeMap::new();
        for step in &steps {
            let names = step.input.accesses.iter().map(|(register, _)| *register);
            touched.entry(step.client).or_default().extend(names);
        }
        for (client, called) in &self.deaths {
            let Some(names) = touched.get(client) else { continue };
            let synced = names.iter().map(|name| self.last_sync(*client, *name)).min().unwrap_or(0);
            let accesses = names.iter().map(|name| (*name, Access::Die)).collect();
            steps.push(death(Step { client: *client, accesses }, (*client, synced.max(*called))));
        }
        steps
    }
}

/// A death at an unknown time after `called`, which may also have had no effect.
fn death<I>(input: I, (client, called): (u64, u64)) -> Operation<I, ()> {
    Operation { client, called, input, outcome: Outcome::Unknown { until: None } }
}

#[cfg(test)]
mod tests {
    use super::{Recorder, Register, SyncScope};
    use crate::{
        linearizability::Verdict,
        targets::cluster::{
            check::synced,
            model::{Access, File, Value},
        },
    };

    #[test]
    fn death_may_precede_the_kill() {
        // The session was recovered while frozen, before the client was killed.
        let mut recorder = Recorder::new(None);
        let sector = Register::Sector(File { ino: 7, generation: 1 }, 0);
        let operation = recorder.begin(1, 10);
        recorder.end(operation, vec![(sector, Access::Write(Value::Number(5)))], (10, 12));
        recorder.died(1, 100);
        let history = recorder.history();
        let death = history.iter().find(|operation| operation.input.access == Access::Die).unwrap();
        assert_eq!((death.client, death.called), (1, 10));
    }

    #[test]
    fn reconnection_may_not_lose_a_write() {
        let sector = Register::Sector(File { ino: 7, generation: 1 }, 0);
        let passes = |value_read, killed_later| {
            let mut recorder = Recorder::new(None);
            let write = recorder.begin(1, 10);
            recorder.end(write, vec![(sector, Access::Write(Value::Number(5)))], (10, 12));
            recorder.reconnected(1, 50);
            if killed_later {
                recorder.died(1, 60);
            }
            let read = recorder.begin(2, 70);
            recorder.end(read, vec![(sector, Access::Read(Value::Number(value_read)))], (70, 72));
            matches!(synced::check(&recorder.history()), Verdict::Linearizable { .. })
        };
        for killed_later in [false, true] {
            assert!(passes(5, killed_later));
            assert!(!passes(0, killed_later));
        }
    }

    #[test]
    fn reconnection_loses_only_listed_files_of_the_old_session() {
        let sector = |ino| Register::Sector(File { ino, generation: 1 }, 0);
        let passes = |ino, written_at| {
            let mut recorder = Recorder::new(None);
            let write = |recorder: &mut Recorder| {
                let operation = recorder.begin(1, written_at);
                let accesses = vec![(sector(ino), Access::Write(Value::Number(5)))];
                recorder.end(operation, accesses, (written_at, written_at + 2));
            };
            if written_at < 50 {
                write(&mut recorder);
            }
            recorder.reconnected_after_loss(1, [7].into(), 50);
            if written_at > 50 {
                write(&mut recorder);
            }
            let read = recorder.begin(1, 70);
            recorder.end(read, vec![(sector(ino), Access::Read(Value::Number(0)))], (70, 72));
            matches!(synced::check(&recorder.history()), Verdict::Linearizable { .. })
        };
        assert_eq!([passes(7, 10), passes(8, 10), passes(7, 60)], [true, false, false]);
    }

    #[test]
    fn empty_sync_does_not_prove_liveness() {
        // Resumed after its lease, the client synced a directory with no changes.
        let mut recorder = Recorder::new(None);
        let sector = Register::Sector(File { ino: 7, generation: 1 }, 0);
        let operation = recorder.begin(1, 10);
        recorder.end(operation, vec![(sector, Access::Write(Value::Number(5)))], (10, 12));
        let operation = recorder.begin(1, 80);
        recorder.synced(1, SyncScope::Names, (80, 80));
        recorder.end(operation, Vec::new(), (80, 80));
        recorder.lost(1);
        let died = |recorder: &Recorder| {
            let history = recorder.history();
            history.iter().find(|operation| operation.input.access == Access::Die).unwrap().called
        };
        assert_eq!(died(&recorder), 10);
        recorder.synced(1, SyncScope::All, (70, 75));
        assert_eq!(died(&recorder), 70);
    }
}
