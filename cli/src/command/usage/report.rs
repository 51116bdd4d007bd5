//! Turns the sums of a tree into tables, JSON, and the report for the dashboard.

use std::cmp::Reverse;

use client::{VolumeRef, format_time};
use monitor::{Share, TreeUsage, format};
use serde_json::{Value, json};
use world::{group_name, user_name};

use super::tally::{AGES, Sum, Tally};
use crate::{
    file_json::set_path,
    output::{self, Output},
};

const BAR_WIDTH: u64 = 20;
/// The most shares of each division in a stored report, which must fit a node of the registry.
const MAX_STORED_SHARES: usize = 10;

/// The sums by key, the largest first.
fn sorted<'a, K>(sums: impl IntoIterator<Item = (&'a K, &'a Sum)>) -> Vec<(&'a K, Sum)> {
    let mut sums: Vec<_> = sums.into_iter().map(|(key, sum)| (key, *sum)).collect();
    sums.sort_by_key(|(_, sum)| Reverse(sum.bytes));
    sums
}

fn user(uid: u32) -> String {
    user_name(uid).unwrap_or_else(|| uid.to_string())
}

fn group(gid: u32) -> String {
    group_name(gid).unwrap_or_else(|| gid.to_string())
}

/// Each way to divide the total, with its `top` largest shares and the number of all its shares.
/// Directories whose paths fail `is_shown` are left out.
fn divisions(
    tally: &Tally,
    top: usize,
    is_shown: impl Fn(&[u8]) -> bool,
) -> [(&'static str, Vec<Share>, usize); 4] {
    let share = |name, Sum { bytes, files }| Share { name, bytes, files };
    let owners = |sums, name: fn(u32) -> String| {
        sorted::<u32>(sums).into_iter().take(top).map(|(id, sum)| share(name(*id), sum)).collect()
    };
    let directories =
        sorted(tally.directories.iter().filter(|(path, _)| is_shown(path))).into_iter().take(top);
    let directories =
        directories.map(|(path, sum)| share(String::from_utf8_lossy(path).into_owned(), sum));
    let ages = AGES.iter().zip(tally.ages).map(|((name, _), sum)| share((*name).to_owned(), sum));
    [
        ("directory", directories.collect(), tally.directories.len()),
        ("user", owners(&tally.users, user), tally.users.len()),
        ("group", owners(&tally.groups, group), tally.groups.len()),
        ("age", ages.collect(), AGES.len()),
    ]
}

pub(super) fn print(tally: &Tally, path: &str, top: usize, output: Output) {
    let Sum { bytes: total, files } = tally.total;
    output.heading(&format!(
        "{path}: {} in {}, directories included",
        output::bytes(total),
        output::count(files, "file")
    ));
    let bar = |bytes: u64| {
        let share = bytes as f64 / total.max(1) as f64;
        let bar = "#".repeat((share * BAR_WIDTH as f64).round() as usize);
        format!("{:>4} {bar}", format::percent(Some(share)))
    };
    let row = |it: &Share| {
        vec![it.name.clone(), output::bytes(it.bytes), it.files.to_string(), bar(it.bytes)]
    };
    for (division, shares, count) in
        divisions(tally, top, |_| true).iter().filter(|it| !it.1.is_empty())
    {
        output.line("");
        output.table(&[division, "space", "files", "share"], shares.iter().map(row).collect());
        if *count > shares.len() {
            output.line(&format!(" and {} more; --top shows them", count - shares.len()));
        }
    }
    let largest = tally.largest().into_iter().map(|it| {
        let path = String::from_utf8_lossy(&it.path).into_owned();
        vec![path, output::bytes(it.bytes), user(it.uid), format_time(it.modified)]
    });
    if largest.len() > 0 {
        output.line("");
        output.table(&["largest files", "space", "user", "modified"], largest.collect());
    }
}

pub(super) fn json(tally: &Tally, path: &str) -> Value {
    let sum = |Sum { bytes, files }| json!({ "bytes": bytes, "files": files });
    let with_path = |mut value: Value, path: &[u8]| {
        set_path(&mut value, "path", path);
        value
    };
    let owners = |sums, key: &str, name: fn(u32) -> Option<String>| -> Value {
        let entry = |(id, it): (&u32, Sum)| json!({ key: id, "name": name(*id), "bytes": it.bytes, "files": it.files });
        sorted(sums).into_iter().map(entry).collect()
    };
    let ages = AGES.iter().zip(tally.ages).map(|((_, end), it)| {
        json!({ "under_seconds": (*end < i64::MAX).then_some(end), "bytes": it.bytes, "files": it.files })
    });
    let largest = tally.largest().into_iter().map(|it| {
        with_path(
            json!({ "bytes": it.bytes, "uid": it.uid, "modified": format_time(it.modified) }),
            &it.path,
        )
    });
    json!({
        "path": path,
        "measured": format_time(tally.now),
        "bytes": tally.total.bytes,
        "files": tally.total.files,
        "unreadable_directories": tally.closed,
        "directories": sorted(&tally.directories).into_iter().map(|(path, it)| with_path(sum(it), path)).collect::<Value>(),
        "users": owners(&tally.users, "uid", user_name),
        "groups": owners(&tally.groups, "gid", group_name),
        "ages": ages.collect::<Value>(),
        "largest": largest.collect::<Value>(),
    })
}

/// The report for the dashboard. It names only the entries of the root, and those only if `is_public`.
pub(super) fn stored(tally: &Tally, volume: &VolumeRef, is_public: bool) -> TreeUsage {
    let divisions = divisions(tally, MAX_STORED_SHARES, |path| is_public && !path.contains(&b'/'));
    let Sum { bytes, files } = tally.total;
    TreeUsage {
        volume: volume.name.clone(),
        handle: volume.handle.0,
        measured: tally.now,
        total: Share { name: String::new(), bytes, files },
        divisions: divisions
            .into_iter()
            .map(|(name, shares, _)| (name.to_owned(), shares))
            .collect(),
    }
}
