//! F5: a read never returns another file's data.
//!
//! Each value is written once, to one file. A read that returns it from another file, or returns a
//! value that was never written, is an immediate violation.

use std::collections::BTreeMap;

use crate::targets::cluster::model::File;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "F5 no byte of another file";

/// Tracks the file to which each value was written.
#[derive(Default)]
pub(in crate::targets::cluster) struct ForeignData {
    owners: BTreeMap<u64, File>,
    /// The number of reads checked.
    pub(in crate::targets::cluster) checks: u64,
    /// The first violation.
    pub(in crate::targets::cluster) violation: Option<String>,
}

impl ForeignData {
    /// Records that `value` is about to be written to `file`.
    pub(in crate::targets::cluster) fn record_write(&mut self, value: u64, file: File) {
        self.owners.insert(value, file);
    }

    /// Checks a read of sector `at`. `value` is `None` if the bytes are not a valid value.
    pub(in crate::targets::cluster) fn check_read(
        &mut self,
        file: File,
        at: u64,
        value: Option<u64>,
    ) {
        self.checks += 1;
        let owner = value.and_then(|value| self.owners.get(&value));
        if value == Some(0) || owner == Some(&file) {
            return;
        }
        self.violation.get_or_insert_with(|| match (value, owner) {
            (Some(value), Some(owner)) => {
                format!("sector {at} of {file:?} has {value}, which was written to {owner:?}")
            }
            _ => format!("sector {at} of {file:?} has bytes that were never written"),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{File, ForeignData};

    #[test]
    fn detects_data_of_earlier_generation() {
        let mut foreign = ForeignData::default();
        let old = File { ino: 7, generation: 1 };
        let new = File { ino: 7, generation: 2 };
        foreign.record_write(5, old);
        foreign.check_read(old, 0, Some(5));
        foreign.check_read(new, 0, Some(0));
        assert_eq!(foreign.violation, None);
        foreign.check_read(new, 0, Some(5));
        assert!(foreign.violation.is_some());
    }

    #[test]
    fn detects_bytes_never_written() {
        let mut foreign = ForeignData::default();
        foreign.check_read(File { ino: 7, generation: 1 }, 3, None);
        assert!(foreign.violation.is_some());
    }
}
