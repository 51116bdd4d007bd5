//! Shows which files, or which bytes of a raw volume, cannot be read from a backup.

use std::ops::Range;

use backup::{Backup, Damage, Repository};
use backups::check::{self, DamagedFiles};
use client::failure::{Failure, Kind, Outcome};
use serde_json::{Value, json};

use super::repository::title;
use crate::{
    exit,
    output::{Output, bytes, printable},
};

/// The most ranges of a raw volume that are printed as text.
const MAX_PRINTED_RANGES: usize = 100;

pub(super) struct Damaged<'a> {
    backup: &'a Backup,
    damage: &'a Damage,
    files: DamagedFiles,
}

impl<'a> Damaged<'a> {
    pub(super) async fn trace(
        repository: &Repository,
        backup: &'a Backup,
        damage: &'a Damage,
    ) -> Outcome<Self> {
        Ok(Self { backup, damage, files: check::damaged_files(repository, backup, damage).await? })
    }

    /// The addresses of a file system mean nothing to its users.
    fn ranges(&self) -> &[Range<u64>] {
        if self.backup.summary.volume.raw_bytes.is_some() { &self.damage.ranges } else { &[] }
    }

    pub(super) fn print(&self, output: Output) {
        if self.damage.bytes == 0 {
            return;
        }
        output.line(&format!(
            "{}: {} cannot be read",
            title(self.backup),
            bytes(self.damage.bytes)
        ));
        for path in &self.files.paths {
            output.line(&format!("  {}", printable(path)));
        }
        for range in self.ranges().iter().take(MAX_PRINTED_RANGES) {
            output.line(&format!("  bytes {} to {}", range.start, range.end - 1));
        }
        if self.files.is_incomplete || self.ranges().len() > MAX_PRINTED_RANGES {
            output.line("  and more");
        }
    }

    pub(super) fn add_to(&self, object: &mut Value) {
        let range = |it: &Range<u64>| json!({ "offset": it.start, "length": it.end - it.start });
        object["damaged_bytes"] = self.damage.bytes.into();
        object["damaged_files"] = json!(self.files.paths);
        object["damaged_ranges"] = self.ranges().iter().map(range).collect();
    }
}

/// With `--json`, the command's result has said it all.
pub(super) fn damage_found(message: &str, output: Output) -> Failure {
    if output.json { exit::reported(Kind::Damage) } else { Failure::new(Kind::Damage, message) }
}
