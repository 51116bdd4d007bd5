//! Parses and formats the spans, events, effects and nodes in transcripts.

use crate::{
    Held, Mode, Name, SessionId, Span,
    clerk::machine::{Completion, Effect},
    protocol::{
        advisory::{ByteRange, Conflict, LockOutcome, LockOwner, LockRequest, WaitMode},
        message::{Event, GroupReply, Reply},
    },
    registry::{Change, ChangeKind, Node, NodeError, OpResults},
};

/// Parses `5`, or `2/5` for index 5 of segment 2.
pub(super) fn name(text: &str) -> Name {
    match text.split_once('/') {
        Some((segment, index)) => Name::new(0, segment.parse().unwrap(), index.parse().unwrap()),
        None => Name(text.parse().unwrap()),
    }
}

/// `5`, `5..8`, `2/5..2/8`.
pub(super) fn span(text: &str) -> Span {
    match text.split_once("..") {
        Some((start, end)) => Span::new(name(start), name(end)).unwrap(),
        None => Span::one(name(text)),
    }
}

fn format_name(name: Name) -> String {
    match name.segment() {
        0 => name.0.to_string(),
        segment => format!("{segment}/{}", name.index()),
    }
}

pub(super) fn format_span(span: Span) -> String {
    let (start, end) = (span.start(), span.end());
    let first = format_name(start);
    if end.0 - start.0 == 1 { first } else { format!("{first}..{}", format_name(end)) }
}

pub(super) fn mode(text: &str) -> Mode {
    match text {
        "shared" => Mode::Shared,
        "exclusive" => Mode::Exclusive,
        other => panic!("no mode: {other}"),
    }
}

pub(super) fn format_mode(mode: Mode) -> &'static str {
    match mode {
        Mode::Shared => "shared",
        Mode::Exclusive => "exclusive",
    }
}

fn keep(keep: Option<Mode>) -> &'static str {
    keep.map_or("nothing", format_mode)
}

pub(super) fn held(held: &Held) -> String {
    format!("{} {} #{}", format_span(held.span), format_mode(held.mode), held.grant.0)
}

pub(super) fn all(helds: &[Held]) -> String {
    let all: Vec<String> = helds.iter().map(held).collect();
    if all.is_empty() { "nothing".to_owned() } else { all.join(", ") }
}

pub(super) fn event(event: &Event, name: impl Fn(SessionId) -> String) -> String {
    match event {
        Event::Snapshot { seq, newest, view, held, waiting } => {
            let of = view
                .as_ref()
                .map_or_else(String::new, |view| format!(" of {} groups", view.here.len()));
            let waiting: Vec<String> = waiting.iter().map(|t| format!("t{}", t.0)).collect();
            format!(
                "snapshot{of} after batch {}, newest #{}, holds {}, waits {}",
                seq.0,
                newest.0,
                all(held),
                if waiting.is_empty() { "for nothing".to_owned() } else { waiting.join(" ") }
            )
        }
        Event::Granted { ticket, held } => format!("t{} granted {}", ticket.0, all(held)),
        Event::Refused(ticket) => format!("t{} refused", ticket.0),
        Event::Full(ticket) => format!("t{} full", ticket.0),
        Event::Revoke { span, keep: kept } => {
            format!("revoke {}, keep {}", format_span(*span), keep(*kept))
        }
        Event::Recover { dead, held } => format!("recover {} with {}", name(*dead), all(held)),
        Event::Claimed(ticket, what) => format!("t{} {}", ticket.0, claimed(what)),
        Event::Adopted { by, held, waiting, .. } => {
            let waiting: Vec<String> = waiting.iter().map(|t| format!("t{}", t.0)).collect();
            let waiting = if waiting.is_empty() { "for nothing".into() } else { waiting.join(" ") };
            format!("adopted by move {}: holds {}, waits {waiting}", by.0, all(held))
        }
        Event::Shards(shards) => format!("there are {shards} shards"),
        Event::Report => "report".to_owned(),
        Event::Ended => "ended".to_owned(),
    }
}

/// Parses an inclusive byte range: `5`, `5..8` or `all`.
pub(super) fn stretch(text: &str) -> ByteRange {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    if text == "all" {
        ByteRange::WHOLE
    } else {
        ByteRange::new(first.parse().unwrap(), last.parse().unwrap()).unwrap()
    }
}

pub(super) fn format_byte_range(stretch: ByteRange) -> String {
    match (stretch.first(), stretch.last()) {
        (0, u64::MAX) => "all".to_owned(),
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}..{last}"),
    }
}

fn claimed(claimed: &LockOutcome) -> String {
    match claimed {
        LockOutcome::Done => "done".to_owned(),
        LockOutcome::Busy(Conflict { stretch, mode, process }) => {
            let who = if *process == 0 { "another's".to_owned() } else { format!("{process}'s") };
            format!("busy: {} is {who}, {}", format_byte_range(*stretch), format_mode(*mode))
        }
        LockOutcome::Deadlock => "deadlock".to_owned(),
        LockOutcome::Cancelled => "cancelled".to_owned(),
        LockOutcome::Full => "full".to_owned(),
    }
}

pub(super) fn effect(effect: &Effect, name: impl Fn(SessionId) -> String) -> Option<String> {
    Some(match effect {
        Effect::Answer(ticket, answer) => {
            let answer = match answer {
                Completion::Granted(pin, lock) => format!("granted p{}, {}", pin.0, held(lock)),
                Completion::Refused => "refused".to_owned(),
                Completion::Full => "full".to_owned(),
                Completion::Hinted => "hinted".to_owned(),
                Completion::Over(error) => format!("failed: {error}"),
            };
            format!("completes t{}: {answer}", ticket.0)
        }
        Effect::Revoke(id, span, kept) => {
            format!("revocation r{}: {} down to {}", id.0, format_span(*span), keep(*kept))
        }
        Effect::Recover(dead, held) => format!("recovers {} with {}", name(*dead), all(held)),
        Effect::Claimed(ticket, Ok(what)) => format!("completes t{}: {}", ticket.0, claimed(what)),
        Effect::Claimed(ticket, Err(error)) => format!("completes t{}: {error}", ticket.0),
        Effect::Renew => "renews".to_owned(),
        Effect::Stale(_) => "reopens the stale stream".to_owned(),
        Effect::Shards(shards) => format!("connects to {shards} shards"),
        Effect::Over(error) => format!("session ended: {error}"),
        Effect::Changed => "wakes its waiters".to_owned(),
        Effect::Send => return None,
    })
}

pub(super) fn reply(reply: &Reply, name: impl Fn(SessionId) -> String) -> Option<String> {
    Some(match reply {
        Reply::Opened(session) => format!("session {}", name(*session)),
        Reply::Done => return None,
        Reply::Expired => "expired".to_owned(),
        Reply::Refused => "refused".to_owned(),
        Reply::Malformed => "malformed".to_owned(),
        Reply::Tree(changed) => changes(changed),
        Reply::Moved { by, .. } => format!("batch rejected by move {}", by.0),
        Reply::Unmet => "session not announced yet".to_owned(),
        Reply::Group(GroupReply::Done) => return None,
        Reply::Group(GroupReply::Refused) => "refused".to_owned(),
        Reply::Group(GroupReply::Needs(from)) => {
            format!("needs all from {} on", format_name(*from))
        }
        Reply::Group(GroupReply::Met(session)) => {
            format!("knows sessions up to {}", name(*session))
        }
    })
}

fn changes(changed: &OpResults) -> String {
    let one = |result: &Result<crate::registry::OpOutput, NodeError>| match result {
        Ok(done) => format!("{} version {}", done.path, done.stat.version),
        Err(refusal) => refusal.to_string(),
    };
    let all: Vec<String> = changed.results.iter().map(one).collect();
    format!("{} (revision {})", all.join("; "), changed.revision.0)
}

pub(super) fn node(node: &Node, name: impl Fn(SessionId) -> String) -> String {
    let stat = node.stat;
    let owner = stat.owner.map(|owner| format!(", of {}", name(owner))).unwrap_or_default();
    let children = if node.children.is_empty() {
        String::new()
    } else {
        format!(", children {}", node.children.join(" "))
    };
    format!(
        "{:?} version {}, created {}, changed {}{owner}{children}",
        String::from_utf8_lossy(&node.data),
        stat.version,
        stat.created.0,
        stat.changed.0
    )
}

pub(super) fn change(change: &Change) -> String {
    let happened = match change.happened {
        ChangeKind::Created => "created",
        ChangeKind::Set => "set",
        ChangeKind::Deleted => "deleted",
        ChangeKind::Resumed => "resumed",
    };
    format!("notified: {} {happened} ({})", change.path, change.revision.0)
}

/// `claim S FILE BYTES MODE by N [try|test]`.
pub(super) fn claim(words: &[&str]) -> (LockRequest, WaitMode) {
    let by: u64 = words[6].parse().unwrap();
    let claim = LockRequest {
        file: words[2].parse().unwrap(),
        by: LockOwner(by),
        process: by as u32,
        stretch: stretch(words[3]),
        mode: (words[4] != "none").then(|| mode(words[4])),
    };
    let wait_mode = match words.get(7) {
        Some(&"try") => WaitMode::Try,
        Some(&"test") => WaitMode::Test,
        _ => WaitMode::Wait,
    };
    (claim, wait_mode)
}
