//! Job counters, identified by group and name and summed over accepted attempts. The framework's
//! own counters use Hadoop's names.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{error::Error, proto};

/// Maximum number of counters that a job's programs can create. A further one fails the job.
pub(crate) const MAX_COUNTERS: usize = 1000;
/// Maximum length of a group or counter name in bytes.
const MAX_NAME_BYTES: usize = 256;

/// Counter group of the framework.
pub(crate) const FRAMEWORK: &str = "Map-Reduce Framework";
/// Counter group for file system I/O.
pub(crate) const BYTES: &str = "File System Counters";

/// Counter group in which streaming programs report the records that they have processed.
const SKIPPING: &str = "SkippingTaskCounters";

/// Counter group of the scheduler.
pub(crate) const JOB: &str = "Job Counters";

/// Counter names, in the group [`FRAMEWORK`] unless noted.
pub(crate) mod name {
    pub(crate) const MAP_INPUT_RECORDS: &str = "Map input records";
    pub(crate) const MAP_OUTPUT_RECORDS: &str = "Map output records";
    pub(crate) const MAP_OUTPUT_BYTES: &str = "Map output bytes";
    pub(crate) const MATERIALIZED_BYTES: &str = "Map output materialized bytes";
    pub(crate) const COMBINE_INPUT: &str = "Combine input records";
    pub(crate) const COMBINE_OUTPUT: &str = "Combine output records";
    pub(crate) const SPILLED: &str = "Spilled Records";
    pub(crate) const SHUFFLED_BYTES: &str = "Reduce shuffle bytes";
    pub(crate) const REDUCE_GROUPS: &str = "Reduce input groups";
    pub(crate) const REDUCE_RECORDS: &str = "Reduce input records";
    pub(crate) const OUTPUT_RECORDS: &str = "Reduce output records";
    pub(crate) const SKIPPED: &str = "Map skipped records";
    pub(crate) const SKIPPED_GROUPS: &str = "Reduce skipped groups";
    /// Records in skipped groups.
    pub(crate) const SKIPPED_VALUES: &str = "Reduce skipped records";
    /// In [`super::JOB`]: map attempts started on a host that stores their input.
    pub(crate) const LOCAL_MAPS: &str = "Data-local map tasks";
    /// In [`super::JOB`]: map attempts started elsewhere although such a host has a worker.
    pub(crate) const REMOTE_MAPS: &str = "Remote map tasks";
    /// In [`super::JOB`]: input bytes stored on the host of the accepted attempt.
    pub(crate) const LOCAL_BYTES: &str = "Data-local bytes";
    /// In [`super::JOB`]: the remaining input bytes, for splits whose location is known.
    pub(crate) const REMOTE_BYTES: &str = "Remote bytes";
    /// In [`super::JOB`]: changes to counters beyond [`super::MAX_COUNTERS`].
    pub(crate) const DROPPED_UPDATES: &str = "Dropped counter updates";
    /// In [`super::JOB`]: changes that are malformed, overflow a counter, or have too long a name.
    pub(crate) const INVALID_UPDATES: &str = "Invalid counter updates";
    /// In [`super::SKIPPING`].
    pub(crate) const PROCESSED_RECORDS: &str = "MapProcessedRecords";
    /// In [`super::SKIPPING`].
    pub(crate) const PROCESSED_GROUPS: &str = "ReduceProcessedGroups";
    /// In [`super::BYTES`].
    pub(crate) const BYTES_READ: &str = "Bytes read";
    /// In [`super::BYTES`].
    pub(crate) const BYTES_WRITTEN: &str = "Bytes written";
    /// In [`super::BYTES`].
    pub(crate) const FILES_READ: &str = "Files read";
}

/// The counters that the job itself reads or writes, which the limit never drops. They are listed by
/// name, because programs can add to these groups.
const OWN: [(&str, &[&str]); 4] = [
    (
        FRAMEWORK,
        &[
            name::MAP_INPUT_RECORDS,
            name::MAP_OUTPUT_RECORDS,
            name::MAP_OUTPUT_BYTES,
            name::MATERIALIZED_BYTES,
            name::COMBINE_INPUT,
            name::COMBINE_OUTPUT,
            name::SPILLED,
            name::SHUFFLED_BYTES,
            name::REDUCE_GROUPS,
            name::REDUCE_RECORDS,
            name::OUTPUT_RECORDS,
            name::SKIPPED,
            name::SKIPPED_GROUPS,
            name::SKIPPED_VALUES,
        ],
    ),
    (
        JOB,
        &[
            name::LOCAL_MAPS,
            name::REMOTE_MAPS,
            name::LOCAL_BYTES,
            name::REMOTE_BYTES,
            name::DROPPED_UPDATES,
            name::INVALID_UPDATES,
        ],
    ),
    (BYTES, &[name::BYTES_READ, name::BYTES_WRITTEN, name::FILES_READ]),
    (SKIPPING, &[name::PROCESSED_RECORDS, name::PROCESSED_GROUPS]),
];

fn is_own(group: &str, name: &str) -> bool {
    OWN.iter().any(|(own, names)| *own == group && names.contains(&name))
}

/// Counters by group and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Counters {
    groups: BTreeMap<String, BTreeMap<String, i64>>,
}

impl Counters {
    /// The value of a counter, or 0 if the counter does not exist.
    #[must_use]
    pub fn get(&self, group: &str, name: &str) -> i64 {
        self.groups.get(group).and_then(|names| names.get(name)).copied().unwrap_or(0)
    }

    /// The number of records or key groups that a program reported as processed. `None` if the
    /// program never reported the counter; a report of 0 counts.
    pub(crate) fn processed(&self, name: &str) -> Option<u64> {
        let counted = self.groups.get(SKIPPING)?.get(name)?;
        u64::try_from(*counted).ok()
    }

    /// The value of the framework counter `name`.
    #[must_use]
    pub fn framework(&self, name: &str) -> u64 {
        self.get(FRAMEWORK, name).unsigned_abs()
    }

    /// Input bytes read by maps.
    #[must_use]
    pub fn input_bytes(&self) -> u64 {
        self.get(BYTES, name::BYTES_READ).unsigned_abs()
    }

    /// All counters, sorted by group and name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, i64)> {
        self.groups.iter().flat_map(|(group, names)| {
            names.iter().map(move |(name, value)| (group.as_str(), name.as_str(), *value))
        })
    }

    pub(crate) fn add(&mut self, group: &str, name: &str, amount: u64) {
        match i64::try_from(amount) {
            Ok(amount) => self.change(group, name, amount),
            Err(_) => self.refuse(name::INVALID_UPDATES),
        }
    }

    /// Adds a signed amount, because programs may decrement counters.
    pub(crate) fn change(&mut self, group: &str, name: &str, amount: i64) {
        if let Some(value) = self.groups.get_mut(group).and_then(|names| names.get_mut(name)) {
            match value.checked_add(amount) {
                Some(sum) => *value = sum,
                None => self.refuse(name::INVALID_UPDATES),
            }
        } else if group.len().max(name.len()) > MAX_NAME_BYTES {
            self.refuse(name::INVALID_UPDATES);
        } else if self.is_full() && !is_own(group, name) {
            self.refuse(name::DROPPED_UPDATES);
        } else {
            self.groups.entry(group.to_owned()).or_default().insert(name.to_owned(), amount);
        }
    }

    /// Counts a change that was not made, for [`Self::check`].
    pub(crate) fn refuse(&mut self, reason: &str) {
        let count =
            self.groups.entry(JOB.to_owned()).or_default().entry(reason.to_owned()).or_default();
        *count = count.saturating_add(1);
    }

    /// Fails unless all counters are exact.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let problem = if self.get(JOB, name::DROPPED_UPDATES) != 0 {
            format!("the job has more than {MAX_COUNTERS} counters: emit such values as records")
        } else if self.get(JOB, name::INVALID_UPDATES) != 0 {
            format!(
                "a counter cannot be kept exactly: it needs a group and a name of at most {MAX_NAME_BYTES} \
                 bytes, and whole numbers whose sum has 64 bits, as in reporter:counter:GROUP,NAME,1"
            )
        } else {
            return Ok(());
        };
        Err(Error::Job(problem))
    }

    /// Whether the programs have created [`MAX_COUNTERS`].
    fn is_full(&self) -> bool {
        let all: usize = self.groups.values().map(BTreeMap::len).sum();
        let own = OWN.iter().filter_map(|(group, names)| Some((self.groups.get(*group)?, names)));
        let own =
            own.map(|(found, names)| names.iter().filter(|it| found.contains_key(**it)).count());
        all - own.sum::<usize>() >= MAX_COUNTERS
    }

    pub(crate) fn count(&mut self, name: &str, amount: u64) {
        assert!(is_own(FRAMEWORK, name), "{name} is missing from OWN");
        if amount > 0 {
            self.add(FRAMEWORK, name, amount);
        }
    }

    pub(crate) fn merge(&mut self, more: &Self) {
        for (group, name, value) in more.iter() {
            self.change(group, name, value);
        }
    }
}

impl From<&Counters> for proto::Counters {
    fn from(counters: &Counters) -> Self {
        let counter = |(group, name, value): (&str, &str, i64)| proto::Counter {
            group: group.to_owned(),
            name: name.to_owned(),
            value,
        };
        Self { counters: counters.iter().map(counter).collect() }
    }
}

impl From<&proto::Counters> for Counters {
    fn from(counters: &proto::Counters) -> Self {
        let mut all = Self::default();
        for counter in &counters.counters {
            all.change(&counter.group, &counter.name, counter.value);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::{Counters, FRAMEWORK, MAX_COUNTERS, MAX_NAME_BYTES, OWN, name};
    use crate::proto;

    #[test]
    fn counters_add_and_round_trip() {
        let mut counters = Counters::default();
        counters.add("g", "a", 2);
        counters.add("g", "a", 3);
        counters.change("g", "a", -1);
        counters.add("h", "a", 1);
        let back = Counters::from(&proto::Counters::from(&counters));
        assert_eq!(back, counters);
        let mut twice = counters.clone();
        twice.merge(&back);
        assert_eq!((twice.get("g", "a"), twice.get("h", "a"), twice.get("x", "y")), (8, 2, 0));
    }

    #[test]
    fn own_counters_survive_the_limit_in_every_sum() {
        let attempt = |group: &str| {
            let mut counters = Counters::default();
            (0..MAX_COUNTERS).for_each(|number| counters.add(group, &number.to_string(), 1));
            for (group, names) in OWN {
                names.iter().for_each(|name| counters.add(group, name, 1));
            }
            Counters::from(&proto::Counters::from(&counters))
        };
        let mut sum = attempt(FRAMEWORK);
        sum.merge(&attempt("A"));
        for (group, names) in OWN {
            for name in names {
                let dropped = if *name == name::DROPPED_UPDATES { MAX_COUNTERS as i64 } else { 0 };
                assert_eq!(sum.get(group, name), 2 + dropped, "{name}");
            }
        }
    }

    #[test]
    fn counter_that_cannot_be_exact_is_an_error() {
        let changes: [fn(&mut Counters); 4] = [
            |it| it.add("g", "one more", 1),
            |it| it.add("g", "0", u64::MAX),
            |it| it.change("g", "0", i64::MAX),
            |it| {
                *it = Counters::default();
                it.add("g", &"n".repeat(MAX_NAME_BYTES + 1), 1);
            },
        ];
        for change in changes {
            let mut counters = Counters::default();
            (0..MAX_COUNTERS).for_each(|number| counters.add("g", &number.to_string(), 1));
            counters.check().unwrap();
            change(&mut counters);
            assert!(Counters::from(&proto::Counters::from(&counters)).check().is_err());
        }
    }
}
