//! Dismisses the warnings that only an operator can end.

use std::time::Duration;

use client::failure::{Failure, Outcome};
use nodes::EventRecord;
use wire::auth::GrantKind;
use world::shell::quoted;

use super::observer::Observer;

/// The oldest receipts are dropped beyond this size, and their warnings return if they still hold.
const MAX_BYTES: usize = 128 << 10;

/// Acknowledges the warnings and the advice about `subject`, and returns their summaries.
pub async fn acknowledge(
    observer: &Observer,
    subject: &str,
    timeout: Duration,
) -> Outcome<Vec<String>> {
    let seen = observer.observe(timeout).await;
    seen.contents?;
    let may_change = |it: wire::tls::Credentials| {
        [GrantKind::Admin, GrantKind::Coordinator].into_iter().any(|role| it.principal().has(role))
    };
    if !observer.credentials().is_none_or(may_change) {
        return Err(Failure::usage("run this on a node with the role coordinator or admin"));
    }
    let unknown = |subjects: Vec<String>| {
        let subjects: Vec<String> = subjects.iter().map(|it| quoted(&it)).collect();
        Failure::usage(match &subjects[..] {
            [] => "nothing can be acknowledged now; the other problems end with their causes"
                .to_owned(),
            _ => {
                format!("that has nothing to acknowledge, but these have: {}", subjects.join(", "))
            }
        })
    };
    let (new, summaries) =
        monitor::receipts(&seen.state, &seen.conditions, subject).map_err(unknown)?;
    let add = |old: Option<Vec<String>>| {
        let older = old.into_iter().flatten().filter(|it| !new.contains(it));
        let mut bytes = 0;
        let fits = |receipt: &String| {
            bytes += receipt.len();
            bytes <= MAX_BYTES
        };
        new.iter().cloned().chain(older).take_while(fits).collect()
    };
    let writer = observer.event_ring(timeout).writer().await?;
    let written = writer.update(EventRecord::Acknowledged, add).await;
    writer.close().await;
    Ok(written.map(|_| summaries)?)
}
