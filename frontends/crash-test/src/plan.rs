//! Chooses each round's fault from the seed. Pure.

use std::{fmt, num::NonZeroU64, str::FromStr};

use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};

/// The servers of a scratch cluster, by the names of their directories and pid files.
pub(crate) const SERVERS: [&str; 6] =
    ["block-11", "block-12", "block-13", "coordinator-1", "coordinator-2", "coordinator-3"];
/// One round in this many has its fault after the workload's exit.
const EXIT_PERIOD: u64 = 4;
/// The fault of an endless workload comes within its first 2^k lines, with k below this.
const ENDLESS_SCALES: u64 = 14;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    KillMount,
    FreezeMount,
    KillServer,
    PowerLoss,
}

impl Fault {
    pub const ALL: [Self; 4] =
        [Self::KillMount, Self::FreezeMount, Self::KillServer, Self::PowerLoss];

    pub const fn name(self) -> &'static str {
        match self {
            Self::KillMount => "kill-mount",
            Self::FreezeMount => "freeze-mount",
            Self::KillServer => "kill-server",
            Self::PowerLoss => "power-loss",
        }
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|fault| fault.name() == name);
        found.ok_or_else(|| format!("use one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// What a fault follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    Line(NonZeroU64),
    Exit,
}

impl FromStr for Point {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "exit" => Ok(Self::Exit),
            _ => text.parse().map(Self::Line).map_err(|_| "use a line's number, from 1, or `exit`"),
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(number) => write!(f, "{number}"),
            Self::Exit => f.write_str("exit"),
        }
    }
}

/// How the workload has behaved in the round without a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Length {
    Lines(u64),
    Endless,
}

/// The fault of one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Crash {
    pub fault: Fault,
    pub after: Point,
    /// Chooses the details. It does not depend on the round's number, so that one round can be repeated alone.
    details: u64,
}

impl Crash {
    /// The crash of the `index`th round with a fault, counted from 0.
    pub(crate) fn choose(
        seed: u64,
        index: u64,
        faults: &[Fault],
        after: Option<Point>,
        length: Length,
    ) -> Self {
        let position = index % faults.len() as u64;
        let cycle = index / faults.len() as u64;
        // The cycle shifts the exit, so that it meets each fault in turn.
        let follows_exit = (seed % EXIT_PERIOD + position + cycle).is_multiple_of(EXIT_PERIOD);
        let line = || choose_line(mix(seed, index), length).filter(|_| !follows_exit);
        let after = after.unwrap_or_else(|| line().map_or(Point::Exit, Point::Line));
        let number = match after {
            Point::Line(number) => number.get(),
            Point::Exit => 0,
        };
        Self { fault: faults[position as usize], after, details: mix(!seed, number) }
    }

    /// The server that is killed, if that is the fault.
    pub fn server(&self) -> Option<&'static str> {
        let server = SERVERS[(self.details % SERVERS.len() as u64) as usize];
        (self.fault == Fault::KillServer).then_some(server)
    }

    /// Half of the power losses keep some unsynced sectors. Returns the disks' command for that.
    pub(crate) fn tearing(&self) -> Option<String> {
        let percent = self.details % 200;
        (percent < 100).then(|| format!("torn {} {percent}", self.details))
    }
}

/// Takes the line with the lowest hash. Unlike a remainder, that choice seldom changes if the workload
/// prints a few lines more or less. The count of an endless workload is not used, because it depends on timing.
fn choose_line(seed: u64, length: Length) -> Option<NonZeroU64> {
    let last = match length {
        Length::Lines(count) => count,
        Length::Endless => 1 << (seed % ENDLESS_SCALES),
    };
    (1..=last).min_by_key(|line| mix(seed, *line)).and_then(NonZeroU64::new)
}

fn mix(seed: u64, number: u64) -> u64 {
    let hash = |value| SplitMix64::seed_from_u64(value).next_u64();
    hash(hash(seed) ^ number)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan(seed: u64, rounds: u64, length: Length) -> Vec<Crash> {
        (0..rounds).map(|index| Crash::choose(seed, index, &Fault::ALL, None, length)).collect()
    }

    #[test]
    fn each_fault_follows_the_exit_once_in_four_turns() {
        for seed in [0, 1, 2, 3, u64::MAX] {
            let crashes = plan(seed, 16, Length::Lines(9));
            for fault in Fault::ALL {
                let own = Vec::from_iter(crashes.iter().filter(|it| it.fault == fault));
                let exits = own.iter().filter(|it| it.after == Point::Exit).count();
                assert_eq!([own.len(), exits], [4, 1], "{seed}, {fault:?}");
            }
        }
    }

    #[test]
    fn every_line_and_server_is_chosen_and_no_other() {
        let crashes = plan(7, 800, Length::Lines(20));
        let points: BTreeSet<String> = crashes.iter().map(|it| it.after.to_string()).collect();
        assert_eq!(points, (1..=20).map(|it| it.to_string()).chain(["exit".into()]).collect());
        let servers: BTreeSet<&str> = crashes.iter().filter_map(Crash::server).collect();
        assert_eq!(servers, SERVERS.into());
        assert!(plan(7, 8, Length::Lines(0)).iter().all(|it| it.after == Point::Exit));
    }

    #[test]
    fn one_more_line_seldom_changes_a_choice() {
        let [before, after] = [100, 101].map(|count| plan(7, 400, Length::Lines(count)));
        let changes = before.iter().zip(&after).filter(|(one, other)| one != other).count();
        assert!(changes <= 10, "{changes}");
        assert_ne!(before, plan(11, 400, Length::Lines(100)));
    }

    #[test]
    fn seed_fault_and_point_repeat_a_round_alone() {
        for crash in plan(7, 40, Length::Endless) {
            let fault = crash.fault.name().parse().unwrap();
            let after = crash.after.to_string().parse().unwrap();
            assert_eq!(Crash::choose(7, 0, &[fault], Some(after), Length::Lines(3)), crash);
        }
    }
}
