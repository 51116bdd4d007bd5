//! What a restore with losses leaves in its volume for the operator.

use serde::{Deserialize, Serialize};

/// What a backup or a restored volume lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Losses {
    /// The ID of the backup.
    pub backup: String,
    /// The size of the lost pages.
    pub bytes: u64,
    /// The files that are not whole. A path starts with `/`, or else with `#` and an inode number.
    pub files: Vec<String>,
    /// For a raw volume: the offset and the length of each lost part.
    pub ranges: Vec<(u64, u64)>,
    /// The lists were cut short.
    pub is_incomplete: bool,
}

impl Losses {
    /// Encodes as much of the lists as fits into `max_bytes`.
    #[must_use]
    pub fn encode(mut self, max_bytes: usize) -> Vec<u8> {
        loop {
            let bytes = serde_json::to_vec(&self).unwrap_or_default();
            if bytes.len() <= max_bytes || (self.files.is_empty() && self.ranges.is_empty()) {
                return bytes;
            }
            self.files.truncate(self.files.len() * 3 / 4);
            self.ranges.truncate(self.ranges.len() * 3 / 4);
            self.is_incomplete = true;
        }
    }

    /// Returns `None` unless `bytes` are such a list.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_that_does_not_fit_says_so() {
        let files = (0..100).map(|number| format!("/file {number}")).collect();
        let losses = Losses { files, ..Losses::default() };
        assert_eq!(Losses::decode(&losses.clone().encode(2000)).unwrap(), losses);
        let bytes = losses.clone().encode(500);
        let short = Losses::decode(&bytes).unwrap();
        assert!((300..=500).contains(&bytes.len()) && short.is_incomplete);
        assert!(losses.files.starts_with(&short.files));
    }
}
