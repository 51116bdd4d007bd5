//! Advisory locks (flock, fcntl) between the processes of all mounts. The lock service has them; but while nobody else
//! can have a file open, its locks are kept here and cost no message.
//!
//! Nobody else can while this mount holds the inode's lock exclusively, and its open name (see `opens`) as well: whoever
//! had the file open would have said so before the inode's lock came here. What is kept is told to the service before
//! that lock goes; and when a process must wait, since who waits for whom is known only there. Locks that
//! several mounts take in tight loops go round in `turns`.

use std::{
    future::{Future, pending},
    time::Duration,
};

use lockservice::{
    Mode, Span,
    advisory::{Claim, Claimant, Claimed, Patience, Stretch},
};

use crate::{
    background::REST,
    coherence::revoke::inodes,
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    state::{
        State,
        advisory::{Hold, Step},
    },
};

/// How often the service is told of a lock that somebody else still has there, who closes the file just now.
const TRIES: u32 = 25;
/// Who locks a file again within this part of a turn is in a tight loop.
const TIGHT: u32 = 16;
/// How long another mount is waited for to learn who has a file open, or whether it is still locked.
const SHORT: Duration = Duration::from_millis(100);

/// A claim on its way to the service; whatever becomes of who waits for it, it is counted off.
struct Sent<'a> {
    fs: &'a Fs,
    claim: Claim,
    number: u64,
    done: bool,
}

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        self.fs.state.lock().claims.answered(&self.claim, self.number, self.done);
    }
}

impl Fs {
    /// Claims a lock on a file that is open here, or gives one up; see [`lockservice::Locks::claim`]. Whoever must wait
    /// does so until `back` is ready.
    ///
    /// # Errors
    /// If the session is over, or the lock service cannot be reached.
    pub async fn advisory_lock(
        &self,
        claim: Claim,
        patience: Patience,
        back: impl Future<Output = ()> + Send,
    ) -> Result<Claimed, Error> {
        let ino = InodeNo(claim.file);
        let is_shared = self.locks.held(ino.lock(), Mode::Shared).is_some();
        let mut claimed = self.claim_once(claim, patience, back).await?;
        if !is_shared
            && patience != Patience::Wait
            && let Claimed::Busy(held) = claimed
            && held.stretch.is_whole_file()
            && held.mode == Mode::Exclusive
        {
            // It may be unlocked within a turn, which its mount tells before it shares the inode.
            let _ = self.world.until(self.world.clock.now() + SHORT, self.share(ino)).await;
            claimed = self.claim_once(claim, patience, pending()).await?;
        }
        if claimed == Claimed::Done {
            let until = self.world.clock.now() + self.config.lock_turn / TIGHT;
            self.state.lock().claims.turns.granted(&claim, until);
        }
        Ok(claimed)
    }

    async fn claim_once(
        &self,
        claim: Claim,
        patience: Patience,
        back: impl Future<Output = ()> + Send,
    ) -> Result<Claimed, Error> {
        let ino = InodeNo(claim.file);
        let is_due =
            self.state.lock().claims.turns.is_due(&claim, patience, self.world.clock.now());
        let number = loop {
            let step = {
                let mut state = self.state.lock();
                let hold = self.hold_of(&state, ino);
                state.claims.claim(&claim, patience, hold)
            };
            match step {
                Step::Answer(claimed) => return Ok(claimed),
                Step::Ask(number) => {
                    if claim.mode.is_some() {
                        self.want_alone(ino);
                    }
                    break number;
                }
                Step::Tell(file) => self.tell_claims(file).await?,
                Step::Wait(file) => self.settled(|state| !state.claims.is_being_told(file)).await?,
            }
        };
        let mut sent = Sent { fs: self, claim, number, done: false };
        let claimed = self.locks.claim(claim, patience, Box::pin(back)).await?;
        sent.done = claimed == Claimed::Done;
        if sent.done && is_due {
            self.begin_turn(&claim, number);
        }
        Ok(claimed)
    }

    fn hold_of(&self, state: &State, ino: InodeNo) -> Hold {
        let is_exclusive = !state.gates.shut(ino.lock(), Mode::Exclusive, false)
            && self.locks.held(ino.lock(), Mode::Exclusive).is_some();
        match is_exclusive {
            false => Hold::Nothing,
            true if self.is_sole(ino) => Hold::Sole,
            true => Hold::Exclusive,
        }
    }

    /// Lets a turn begin, and sees to its end.
    fn begin_turn(&self, claim: &Claim, number: u64) {
        self.state.lock().claims.begin_turn(claim, number);
        let (me, ino) = (self.me.clone(), InodeNo(claim.file));
        let over = self.world.clock.sleep(self.config.lock_turn);
        self.world.spawn("turn at a lock", async move {
            over.await;
            let Some(fs) = me.upgrade() else { return };
            if fs.state.lock().claims.turns.end(ino).is_some() {
                fs.tell_claims_in(Span::one(ino.lock())).await;
            }
        });
    }

    /// If this mount may change a file that it did not make, it asks whether nobody else has it open: the next claims may
    /// then cost nothing.
    fn want_alone(&self, ino: InodeNo) {
        let ours = self.locks.held(ino.lock(), Mode::Exclusive).is_some() && !self.is_sole(ino);
        let Some(fs) = self.me.upgrade().filter(|_| ours) else { return };
        if self.state.lock().claims.wants_alone(ino, self.world.clock.now()) {
            self.world.spawn("who has it open", async move {
                // If it fails the service goes on being asked.
                let _ = fs.ask_alone(ino).await;
            });
        }
    }

    /// Asks for the open name of a file that is open here. Whoever has it gives it up for that, this mount too, and as
    /// long as nobody says that the file is open, its lock must stay here: else another mount could free it.
    async fn ask_alone(&self, ino: InodeNo) -> Result<(), Error> {
        let Some(_pin) = self.try_acquire(Span::one(ino.lock())).await? else { return Ok(()) };
        // Whoever has the name may be frozen, and others wait for the lock meanwhile: another time, then.
        let asked = self.ask_open_names(vec![ino.open_lock()]);
        self.world.until(self.world.clock.now() + SHORT, asked).await.unwrap_or(Ok(()))
    }

    /// Gives up all that `by` has of a file.
    ///
    /// # Errors
    /// As [`Fs::advisory_lock`].
    pub async fn release_advisory_locks(&self, ino: InodeNo, by: Claimant) -> Result<(), Error> {
        let claim = Claim { file: ino.0, by, process: 0, stretch: Stretch::WHOLE, mode: None };
        self.advisory_lock(claim, Patience::Try, pending()).await.map(|_| ())
    }

    /// The inodes' locks under `span` are about to go: what is kept here of advisory locks is told to the service.
    pub(crate) async fn tell_claims_in(&self, span: Span) {
        let Some((from, to)) = inodes(span) else { return };
        loop {
            let next = self.state.lock().claims.next_to_tell(from, to);
            let told = match next {
                None => return,
                Some((ino, true)) => self.tell_claims(ino).await,
                Some((ino, false)) => self.settled(|s| !s.claims.is_being_told(ino)).await,
            };
            if let Err(error) = told {
                if self.state.lock().dead.is_some() {
                    return;
                }
                tracing::warn!(%error, "the lock service is not told of advisory locks; trying again");
                self.world.clock.sleep(REST).await;
            }
        }
    }

    /// Tells the service what is kept here of a file, which is marked as being told. By a task: who waits for it may go.
    async fn tell_claims(&self, ino: InodeNo) -> Result<(), Error> {
        let fs = self.me.upgrade().ok_or(Error::Closed)?;
        let (done, wait) = tokio::sync::oneshot::channel();
        self.world.spawn("advisory locks", async move {
            let told = fs.tell_service(ino).await;
            fs.state.lock().claims.told(ino);
            fs.signals.settled.notify_waiters();
            // Nobody may be waiting any more.
            let _ = done.send(told);
        });
        wait.await.unwrap_or(Err(Error::Closed))
    }

    async fn tell_service(&self, ino: InodeNo) -> Result<(), Error> {
        let mut tries = 0;
        loop {
            let Some(claim) = self.state.lock().claims.kept(ino) else { return Ok(()) };
            let claimed = self.locks.claim(claim, Patience::Try, Box::pin(pending())).await?;
            if claimed != Claimed::Done {
                tries += 1;
                if tries <= TRIES {
                    self.world.clock.sleep(REST).await;
                    continue;
                }
                tracing::error!(%ino, ?claim, ?claimed, "an advisory lock is lost");
            }
            self.state.lock().claims.moved(&claim);
        }
    }
}
