//! The static settings of a node.

use std::time::Duration;

use crate::configuration::{Configuration, MAX_VOTERS};
use crate::error::Error;
use crate::ids::MemberId;

/// The settings of one member of a group.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's id.
    pub id: MemberId,
    /// The initial voters, including this member. The list must be identical on all of them and
    /// never change. A member that joins later has an **empty** list and learns the group from the
    /// leader. The first leader writes the list as the first log entry; after that, the log and
    /// checkpoints take precedence. A sole voter becomes leader immediately.
    pub voters: Vec<MemberId>,
    /// The shortest election timeout. Also how long a member refuses to vote after contact with a
    /// leader.
    pub election_min: Duration,
    /// Election timeouts are drawn from `election_min..election_max`. Also the check-quorum timeout
    /// and the timeout of a leadership transfer.
    pub election_max: Duration,
    /// The heartbeat interval. At most half of `election_min`.
    pub heartbeat: Duration,
    /// The maximum difference in clock rate between two members, in thousandths. A leader's lease
    /// is shorter than `election_min` by this fraction. Clocks must keep running during suspend.
    pub drift: u32,
    /// The maximum bytes of entries in one append. A larger entry is sent alone.
    pub batch_bytes: usize,
    /// The maximum number of unacknowledged appends per follower (etcd's `MaxInflightMsgs`).
    pub window: usize,
    /// The size of a checkpoint chunk, in bytes.
    pub chunk_bytes: u64,
    /// The maximum number of unacknowledged chunks per follower. With `chunk_bytes` this bounds the
    /// memory of a transfer on both sides.
    pub chunk_window: u64,
    /// Entries retained below a checkpoint, so that slightly lagging followers need no checkpoint.
    pub keep: u64,
    /// The maximum bytes of entries retained below a checkpoint, even during a transfer.
    pub keep_bytes: usize,
    /// A leader refuses proposals that would raise its uncommitted bytes above this limit.
    pub uncommitted_bytes: usize,
    /// A leader refuses proposals while its in-memory log exceeds this many bytes, which means that
    /// the driver's checkpoints lag.
    pub log_bytes: usize,
    /// The number of catch-up rounds that a new voter gets to finish one within `election_min`.
    pub catch_up_rounds: u32,
    /// A membership change fails if a new voter makes no progress for this long.
    pub catch_up_patience: Duration,
}

impl Config {
    /// Returns settings for a local network, where an election starts within 300 ms.
    #[must_use]
    pub fn new(id: MemberId, voters: Vec<MemberId>) -> Self {
        Self {
            id,
            voters,
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
            heartbeat: Duration::from_millis(40),
            drift: 50,
            batch_bytes: 256 * 1024,
            window: 16,
            chunk_bytes: 1024 * 1024,
            chunk_window: 4,
            keep: 1024,
            keep_bytes: 16 * 1024 * 1024,
            uncommitted_bytes: 32 * 1024 * 1024,
            log_bytes: 128 * 1024 * 1024,
            catch_up_rounds: 10,
            catch_up_patience: Duration::from_secs(5),
        }
    }

    /// Returns the lease duration, measured from when the confirming heartbeat round was sent
    /// (thesis, section 6.4.1).
    #[must_use]
    pub fn lease(&self) -> Duration {
        self.election_min * 1000u32.saturating_sub(self.drift) / 1000
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// [`Error::Config`] names the invalid setting and its constraint.
    pub fn check(&self) -> Result<(), Error> {
        let group = Configuration::of(self.voters.clone());
        let problem = if group.voters.windows(2).any(|pair| pair[0] == pair[1]) {
            "voters lists a member twice; list each once"
        } else if !group.voters.is_empty() && !self.voters.contains(&self.id) {
            "voters does not include this member; add its id, or leave voters empty to join a \
             group"
        } else if group.voters.len() > MAX_VOTERS {
            "there are more than 7 voters; use 1, 3 or 5"
        } else if self.heartbeat.is_zero() || self.heartbeat * 2 > self.election_min {
            "heartbeat must be above zero and at most half of election_min"
        } else if self.election_max <= self.election_min {
            "election_max must be above election_min"
        } else if self.drift >= 1000 {
            "drift must be below 1000 thousandths"
        } else if self.window == 0 || self.batch_bytes == 0 {
            "window and batch_bytes must be above zero"
        } else if self.chunk_bytes == 0 || self.chunk_window == 0 {
            "chunk_bytes and chunk_window must be above zero"
        } else if self.uncommitted_bytes == 0 || self.log_bytes == 0 || self.catch_up_rounds == 0 {
            "uncommitted_bytes, log_bytes and catch_up_rounds must be above zero"
        } else {
            return Ok(());
        };
        Err(Error::Config(problem))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_error(change: impl FnOnce(&mut Config)) -> String {
        let mut config = Config::new(MemberId(1), [1, 2, 3].map(MemberId).to_vec());
        change(&mut config);
        config.check().map_or_else(|error| error.to_string(), |()| "none".to_owned())
    }

    #[test]
    fn invalid_settings_are_named() {
        assert_eq!(check_error(|_| {}), "none");
        assert_eq!(check_error(|c| c.voters.clear()), "none", "a joining member");
        assert!(check_error(|c| c.voters.push(MemberId(2))).contains("twice"));
        assert!(check_error(|c| c.id = MemberId(4)).contains("does not include this member"));
        assert!(check_error(|c| c.voters.extend((4..=8).map(MemberId))).contains("7 voters"));
        assert!(check_error(|c| c.heartbeat = c.election_min).contains("heartbeat"));
        assert!(check_error(|c| c.election_max = c.election_min).contains("election_max"));
        assert!(check_error(|c| c.drift = 1000).contains("drift"));
        assert!(check_error(|c| c.window = 0).contains("window"));
        assert!(check_error(|c| c.chunk_bytes = 0).contains("chunk_bytes"));
        assert!(check_error(|c| c.catch_up_rounds = 0).contains("catch_up_rounds"));
    }

    #[test]
    fn lease_is_shortened_by_drift() {
        let mut config = Config::new(MemberId(1), vec![MemberId(1)]);
        config.election_min = Duration::from_millis(200);
        config.drift = 100;
        assert_eq!(config.lease(), Duration::from_millis(180));
    }
}
