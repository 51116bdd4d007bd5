//! The names of automatic snapshots. They sort by time, which is UTC, and have no colons, which
//! `tar` and `rsync` would take for host names.

use std::time::{Duration, UNIX_EPOCH};

use blockstore::{
    ids::Volume,
    snapshot::{Catalog, Series, Snapshot},
};

/// The last second that has a year of four digits.
const MAX_TIME: i64 = 253_402_300_799;

/// Formats seconds since 1970 as `2030-01-31T23:59:59Z`.
#[must_use]
pub fn format_time(time: i64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(time.clamp(0, MAX_TIME).unsigned_abs());
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Formats seconds since 1970 as `2030-01-31-235959`.
fn timestamp(time: i64) -> String {
    format_time(time).replace('T', "-").replace([':', 'Z'], "")
}

/// The name of the snapshot of `series` that is taken at `time`.
pub(crate) fn scheduled_name(series: Series, time: i64) -> String {
    let example = match series {
        Series::QuarterHourly => "2030-01-31-2345",
        Series::Hourly => "2030-01-31-23",
        _ => "2030-01-31",
    };
    format!("{}-{}", series.name(), &timestamp(series.start(time))[..example.len()])
}

/// Whether a restore has given a snapshot this name, which has the ID of its backup.
#[must_use]
pub fn is_restore_snapshot(name: &str) -> bool {
    let id = name.strip_prefix(crate::restore_mark::PREFIX).and_then(|rest| rest.get(..8));
    id.is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether `snapshot` is from a schedule, or a side effect of another command.
pub(crate) fn is_automatic(snapshot: &Snapshot) -> bool {
    let prefixes = ["before-repair-", "before-restore-", "before-revert-"];
    snapshot.series().is_some()
        || snapshot.is_undo
        || nodes::is_backup_snapshot(&snapshot.name)
        || is_restore_snapshot(&snapshot.name)
        || prefixes.iter().any(|prefix| snapshot.name.starts_with(prefix))
}

/// `prefix` and `time`, with a number if `volume` has a snapshot of that name.
#[must_use]
pub fn unused_name(catalog: &Catalog, volume: Volume, prefix: &str, time: i64) -> String {
    let plain = format!("{prefix}-{}", timestamp(time));
    let mut name = plain.clone();
    for number in 2.. {
        if catalog.find(volume, &name).is_none() {
            break;
        }
        name = format!("{plain}.{number}");
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_show_the_start_of_their_period() {
        // A Thursday, 2030-01-31 23:59:59.
        let names: Vec<_> =
            Series::ALL.iter().map(|it| scheduled_name(*it, 1_896_134_399)).collect();
        assert_eq!(names[0], "quarter-hourly-2030-01-31-2345");
        assert_eq!(names[1..], ["hourly-2030-01-31-23", "daily-2030-01-31", "weekly-2030-01-28"]);
        let name = unused_name(&Catalog::default(), Volume(1), "manual", 1_896_134_399);
        assert_eq!(name, "manual-2030-01-31-235959");
    }
}
