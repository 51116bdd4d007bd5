//! `plumeria snapshot diff`: the paths, or for a raw volume the ranges, that differ.

use blockstore::changes::{ChangedRange, Granularity};
use client::{Connector, failure::Outcome, find_snapshot};
use fs::diff::Change;
use serde_json::{Value, json};

use crate::{
    args::snapshot::Diff,
    file_json::{set_path, type_name},
    output::Output,
};

pub(super) async fn run(connector: &Connector, request: &Diff, output: Output) -> Outcome {
    let (catalog, volume) = (connector.catalog().await?, connector.volume());
    let from = find_snapshot(&catalog, volume.handle, &request.from)?;
    let to = find_snapshot(&catalog, volume.handle, &request.to)?;
    let mut result = json!({ "from": from.name, "to": to.name });
    if let Some(size) = volume.size {
        let changes = connector.list_changes(Some(from), to, Granularity::Page).await?;
        let mut ranges = Vec::new();
        for ChangedRange { offset, length, is_stored, .. } in changes.into_sorted().await? {
            let length = length.min(size.saturating_sub(offset));
            if length > 0 {
                output.line(&format!("{} {offset} {length}", if is_stored { 'M' } else { '-' }));
                ranges.push(json!({ "offset": offset, "length": length, "discarded": !is_stored }));
            }
        }
        result["ranges"] = ranges.into();
    } else {
        let changes = connector.diff_snapshots(from, to).await?;
        changes.iter().for_each(|change| output.line(&change.to_string()));
        if output.json {
            result["changes"] = changes.iter().map(describe).collect();
        }
    }
    output.json(&result);
    Ok(())
}

fn describe(change: &Change) -> Value {
    let mut value = json!({ "change": change.kind.name(), "type": type_name(change.file_type) });
    for (key, path) in [("path", Some(&change.path)), ("old_path", change.old_path.as_ref())] {
        path.iter().for_each(|path| set_path(&mut value, key, path));
    }
    value
}
