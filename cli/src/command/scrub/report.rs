//! The results of scrubs, with the paths of the damaged files.

use std::{collections::BTreeSet, time::Duration};

use blockstore::{
    Offset,
    ids::Volume,
    scrub::{DamagedBlock, Pass, Status},
};
use client::{
    VolumeRef,
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use monitor::format;
use runtime::{reader, reporting, session};
use serde_json::{Value, json};
use world::World;

use crate::output::{self, Output};

/// The most paths that the terminal shows. The JSON has all.
const MAX_SHOWN: usize = 100;

/// One block server's status, or why there is none.
pub(super) struct Row {
    pub(super) node: u64,
    pub(super) status: Result<Status, String>,
}

impl Row {
    fn passes(&self) -> impl Iterator<Item = &Pass> {
        self.status.iter().flat_map(|status| status.running.iter().chain(&status.last))
    }

    fn damaged_blocks(&self) -> impl Iterator<Item = &DamagedBlock> {
        self.passes().flat_map(|pass| pass.lost.iter().chain(&pass.conflicts))
    }

    /// Shows the running pass, or else the last one.
    fn cells(&self, now: u64) -> Vec<String> {
        let pass = self.passes().next();
        let state = match (&self.status, pass) {
            (Err(_), _) => "failed".to_owned(),
            (_, None) => "never scrubbed".to_owned(),
            (_, Some(Pass { finished: Some(at), .. })) => {
                format!("finished {} ago", format::time_span(now.saturating_sub(*at)))
            }
            (Ok(status), Some(pass)) => {
                let share = pass.blocks as f64 / status.stored_blocks.max(1) as f64;
                format!("running, {}", format::percent(Some(share.min(0.99))))
            }
        };
        let cell = |show: fn(&Pass) -> String| pass.map_or_else(|| "-".to_owned(), show);
        vec![
            self.node.to_string(),
            state,
            cell(|pass| output::bytes(pass.bytes)),
            cell(|pass| pass.repaired_blocks.to_string()),
            cell(|pass| pass.lost_blocks.to_string()),
            cell(|pass| pass.conflicts.len().to_string()),
        ]
    }

    /// Why the server's data is not known to be verified.
    fn problem(&self) -> Option<String> {
        let skipped = self.passes().next().map_or(0, |pass| pass.skipped_groups);
        let reason = match &self.status {
            Err(reason) => reason.clone(),
            Ok(_) if skipped > 0 => format!(
                "{} did not serve; scrub again when `plumeria health` finds all copies",
                output::count(skipped, "group")
            ),
            Ok(_) => return None,
        };
        Some(format!("block server {}: {reason}", self.node))
    }

    fn json(&self) -> Value {
        let status = self.status.as_ref();
        json!({
            "node": self.node,
            "error": status.err(),
            "running": status.ok().and_then(|status| status.running.as_ref()),
            "last": status.ok().and_then(|status| status.last.as_ref()),
        })
    }
}

/// Finds the files that contain the pages which the scrubs could not repair.
pub(super) async fn damaged_files(
    world: &World,
    client: &Client,
    rows: &[Row],
    timeout: Duration,
) -> Outcome<Vec<String>> {
    let blocks: Vec<&DamagedBlock> = rows.iter().flat_map(Row::damaged_blocks).collect();
    if blocks.is_empty() {
        return Ok(Vec::new());
    }
    let catalog = session::tool_connector(world, client, "scrub", timeout).await?.catalog().await?;
    let mut paths = Vec::new();
    for volume in VolumeRef::all(&catalog) {
        // A clone shares blocks with its source.
        let own = blocks.iter().filter(|block| Volume(block.volume).base() == volume.handle.base());
        let pages: BTreeSet<Offset> = own.flat_map(|block| block.page_offsets()).collect();
        if pages.is_empty() {
            continue;
        }
        if volume.size.is_some() {
            paths.push(format!("{}: a raw disk", volume.name));
            continue;
        }
        let client = client.clone().on_volume(Some(&volume.name));
        let found = reader::read_volume(world, &client, "scrub", timeout, async |disk, locks| {
            fs::check::write_back_all(disk, locks).await?;
            fs::salvage::find_files_with_pages(disk, &pages).await
        });
        let prefix = volume.path_prefix();
        paths.extend(found.await?.iter().map(|path| format!("{prefix}{path}")));
    }
    Ok(paths)
}

/// Prints the results. With `files`, damage is a failure.
pub(super) fn print(
    world: &World,
    rows: &[Row],
    files: Option<Outcome<Vec<String>>>,
    output: Output,
) -> Outcome {
    let paths = files.as_ref().and_then(|files| files.as_ref().ok());
    output.json(&json!({
        "block_servers": rows.iter().map(Row::json).collect::<Value>(),
        "damaged_files": paths,
    }));
    let now = reporting::wall_seconds(world) as u64;
    output.table(
        &["node", "scrub", "checked", "repaired", "lost", "conflicts"],
        rows.iter().map(|row| row.cells(now)).collect(),
    );
    for path in paths.into_iter().flatten().take(MAX_SHOWN) {
        output.line(&format!("damaged: {}", output::printable(path)));
    }
    let problems: Vec<String> = rows.iter().filter_map(Row::problem).collect();
    let blocks = rows.iter().flat_map(Row::damaged_blocks);
    let blocks: BTreeSet<_> = blocks.map(|block| (block.volume, block.offset)).collect();
    let damage = files.filter(|_| !blocks.is_empty()).map(|files| describe(blocks.len(), files));
    let kind = if damage.is_some() { Kind::Damage } else { Kind::Failed };
    let reasons: Vec<String> = damage.into_iter().chain(problems).collect();
    if reasons.is_empty() { Ok(()) } else { Err(Failure::new(kind, reasons.join("; "))) }
}

fn describe(blocks: usize, files: Outcome<Vec<String>>) -> String {
    let remedy = match files.map(|files| files.len()) {
        Ok(0) => "no file uses them now, and `plumeria fsck` checks the other metadata".to_owned(),
        Ok(count) => format!(
            "start any block server that is down and scrub again, or else restore the {} from a \
             backup{}",
            output::count(count as u64, "damaged file"),
            if count > MAX_SHOWN { " (--json lists all)" } else { "" },
        ),
        Err(failure) => format!("cannot find their files: {failure:#}"),
    };
    format!("{} could not be repaired: {remedy}", output::count(blocks as u64, "block"))
}
