//! Renders the usage of volumes, quotas and directories.

use maud::{Html, html};

use super::widgets::{table, usage_bar};
use crate::{
    format,
    tree_usage::{Share, TreeUsage},
    usage::{QuotaUsage, Usage, VolumeUsage},
};

/// The most rows of each table.
const MAX_ROWS: usize = 20;
/// Older figures are shown with their age.
const MAX_UNMARKED_AGE_SECONDS: u64 = 60;

const UNKNOWN: &str = "Not measured yet, or the cluster is unavailable.";

/// The largest volumes, and the fullest quotas.
pub(super) fn tables(usage: Option<&Usage>) -> Html {
    html! { (volumes(usage)) (quotas(usage)) }
}

/// The latest reports of `plumeria usage`.
pub(super) fn trees(usage: Option<&Usage>) -> Html {
    let trees = usage.map_or(&[][..], |it| &it.trees);
    html! {
        @if trees.is_empty() {
            (table("usage", "Space by directory and user", &[], &[], "Run \"plumeria usage MOUNTPOINT\" as root to measure it."))
        }
        @for (number, (tree, age)) in trees.iter().take(MAX_ROWS).enumerate() {
            .pair {
                @for (part, (division, shares)) in tree.divisions.iter().enumerate() {
                    @let title = format!("Space of {} by {division}, measured {} ago", tree.volume, format::time_span(*age));
                    @let rows: Vec<_> = shares.iter().take(MAX_ROWS).map(|share| share_cells(share, tree)).collect();
                    (table(&format!("usage-{number}-{part}"), &title, &["Name", "Space", "Files"], &rows, "None."))
                }
            }
        }
    }
}

fn share_cells(share: &Share, tree: &TreeUsage) -> Vec<Html> {
    let bar = html! { progress value=(share.bytes) max=(tree.total.bytes.max(1)) aria-label="share of the space" {} };
    vec![
        html! { (share.name) },
        html! { (format::bytes(share.bytes)) (bar) },
        html! { (share.files) },
    ]
}

/// For example, `Volumes: the largest 20 of 35, measured 3 min ago`.
fn title(name: &str, order: &str, count: usize, usage: Option<&Usage>) -> String {
    let selection = (count > MAX_ROWS).then(|| format!("the {order} {MAX_ROWS} of {count}"));
    let age = usage.map(|it| it.age_seconds).filter(|age| *age > MAX_UNMARKED_AGE_SECONDS);
    let age = age.map(|age| format!("measured {} ago", format::time_span(age)));
    let notes: Vec<String> = selection.into_iter().chain(age).collect();
    if notes.is_empty() { name.to_owned() } else { format!("{name}: {}", notes.join(", ")) }
}

fn volumes(usage: Option<&Usage>) -> Html {
    let mut volumes: Vec<&VolumeUsage> = usage.iter().flat_map(|it| &it.volumes).collect();
    volumes.sort_by_key(|it| {
        std::cmp::Reverse(it.used_bytes.unwrap_or(0).saturating_add(it.snapshot_bytes.unwrap_or(0)))
    });
    let row = |volume: &&VolumeUsage| {
        let bytes = |bytes: Option<u64>| bytes.map_or("-".to_owned(), format::bytes);
        let newest = volume.newest_snapshot_age_seconds.map(|age| format::time_span(age) + " ago");
        let cells = [
            volume.name.clone(),
            bytes(volume.used_bytes),
            bytes(volume.snapshot_bytes),
            bytes(volume.shared_bytes),
            volume.snapshots.to_string(),
            newest.unwrap_or_else(|| "-".to_owned()),
        ];
        cells.map(|text| html! { (text) }).to_vec()
    };
    let rows: Vec<_> = volumes.iter().take(MAX_ROWS).map(row).collect();
    let columns = ["Volume", "Used", "In snapshots", "Shared", "Snapshots", "Newest snapshot"];
    table("volumes", &title("Volumes", "largest", volumes.len(), usage), &columns, &rows, UNKNOWN)
}

fn quotas(usage: Option<&Usage>) -> Html {
    let quotas = usage.map(Usage::fullest_quotas).unwrap_or_default();
    let row = |quota: &&QuotaUsage| {
        vec![
            html! { (quota.directory) },
            against_limit(quota.used_bytes, quota.max_bytes, format::bytes),
            against_limit(quota.used_inodes, quota.max_inodes, |count| count.to_string()),
            html! { (format::percent(Some(quota.share()))) },
        ]
    };
    let rows: Vec<_> = quotas.iter().take(MAX_ROWS).map(row).collect();
    let mut title = title("Quotas", "fullest", quotas.len(), usage);
    let unknown = usage.map_or(0, |it| it.volumes_with_unknown_quotas.len());
    if unknown > 0 {
        title += &format!(" (unknown for {})", format::count(unknown as u64, "volume"));
    }
    let empty = if usage.is_none() || unknown > 0 { UNKNOWN } else { "No quota is set." };
    table("quotas", &title, &["Directory", "Size", "Inodes", "Full"], &rows, empty)
}

fn against_limit(used: u64, limit: Option<u64>, show: fn(u64) -> String) -> Html {
    html! {
        (show(used))
        @if let Some(limit) = limit {
            " of " (show(limit)) (usage_bar(limit, limit.saturating_sub(used)))
        }
    }
}
