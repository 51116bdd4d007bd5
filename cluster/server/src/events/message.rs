//! The text of a notification.

use std::fmt::Write as _;

use client::format_time;
use monitor::internal::Event;
use serde_json::{Value, json};

/// More events would not fit into an environment variable.
const MAX_EVENTS: usize = 20;
const MAX_SUBJECT_CHARS: usize = 200;

/// The node that sends a message.
#[derive(Clone)]
pub(super) struct Sender {
    pub(super) cluster: u128,
    pub(super) name: String,
}

pub(super) struct Message {
    /// `problems`, `test` or `heartbeat`.
    kind: &'static str,
    sender: Sender,
    /// One line.
    pub(super) subject: String,
    pub(super) text: String,
    events: Vec<Value>,
}

impl Sender {
    pub(super) fn plain(&self, kind: &'static str, sentence: &str) -> Message {
        let cluster = format!("{:032x}", self.cluster);
        let subject = format!("Plumeria {}: {sentence}", &cluster[..8]);
        let text =
            format!("{sentence}\n\nSent by {} of the Plumeria cluster {cluster}.\n", self.name);
        let subject = subject.chars().take(MAX_SUBJECT_CHARS).collect();
        Message { kind, sender: self.clone(), subject, text, events: Vec::new() }
    }

    pub(super) fn heartbeat(&self) -> Message {
        self.plain("heartbeat", "the cluster has a leader")
    }

    /// One message for all `events`, which are oldest first. Those of the history have numbers.
    pub(super) fn about(&self, events: &[(Option<u64>, Event)]) -> Message {
        let (earlier, shown) = events.split_at(events.len().saturating_sub(MAX_EVENTS));
        let headline = |event: &Event| match event.kind == Event::BEGAN {
            true => format!("{}: {}", event.label(), event.summary),
            false => event.summary.clone(),
        };
        let rank = |event: &Event| {
            ["unavailable", "degraded", "warning", "ended"]
                .iter()
                .position(|it| *it == event.label())
        };
        let worst = shown.iter().map(|(_, event)| event).min_by_key(|it| rank(it));
        let more = (events.len() > 1).then(|| format!(" (and {} more)", events.len() - 1));
        let sentence = worst.map(headline).unwrap_or_default() + &more.unwrap_or_default();
        let mut list = String::new();
        if !earlier.is_empty() {
            let _ = writeln!(list, "`plumeria events` shows {} earlier ones.", earlier.len());
        }
        for (_, event) in shown {
            let _ = writeln!(list, "{} {}", format_time(event.time), headline(event));
            if let Some(fault) = event.problem.as_ref().filter(|it| !it.remedy.is_empty()) {
                let _ = writeln!(list, "  remedy: {}", fault.remedy);
            }
        }
        Message {
            text: self.plain("problems", list.trim_end()).text,
            events: shown.iter().map(|(number, event)| event.to_json(*number)).collect(),
            ..self.plain("problems", &sentence)
        }
    }
}

impl Message {
    pub(super) fn json(&self) -> Value {
        let Self { kind, sender, subject, events, .. } = self;
        let cluster = format!("{:032x}", sender.cluster);
        json!({ "kind": kind, "cluster": cluster, "sender": sender.name, "subject": subject, "events": events })
    }
}
