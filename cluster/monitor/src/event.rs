//! One entry of the cluster's history. The JSON form is stored, so fields may only be added.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use world::internal::notes::{Note, Topic};

use crate::format;

const MAX_TEXT_BYTES: usize = 400;
const MAX_SUBJECT_BYTES: usize = 100;

/// Something that has happened in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// In seconds since 1970.
    pub time: i64,
    /// [`Self::BEGAN`], [`Self::ENDED`] or the name of a note's topic.
    pub kind: String,
    /// One line.
    pub summary: String,
    /// The node that has asked for a change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The problem that has begun or ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Fault>,
}

/// A problem or a warning. Its code and its subject tell it from others; its text may change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// Such as `server_down`.
    pub code: String,
    /// Such as `block server 11`. Empty for the whole cluster.
    pub subject: String,
    /// `unavailable`, `degraded` or `warning`.
    pub severity: String,
    /// Empty once it has ended.
    pub remedy: String,
}

impl Event {
    /// The kind of the event with which a problem begins.
    pub const BEGAN: &str = "problem_began";
    /// The kind of the event with which it ends.
    pub const ENDED: &str = "problem_ended";

    /// The beginning of a problem.
    #[must_use]
    pub fn began(time: i64, summary: &str, fault: Fault) -> Self {
        let (subject, remedy) =
            (one_line(&fault.subject, MAX_SUBJECT_BYTES), one_line(&fault.remedy, MAX_TEXT_BYTES));
        let problem = Some(Fault { subject, remedy, ..fault });
        let summary = one_line(summary, MAX_TEXT_BYTES);
        Self { time, kind: Self::BEGAN.to_owned(), summary, node: None, problem }
    }

    /// The end of the problem that has begun with this event, and was last seen at `gone_at`.
    #[must_use]
    pub fn ended(&self, gone_at: i64, time: i64) -> Self {
        let lasted = format::time_span(gone_at.saturating_sub(self.time).max(0).unsigned_abs());
        let problem = self.problem.clone().map(|it| Fault { remedy: String::new(), ..it });
        let summary = format!("ended after {lasted}: {}", self.summary);
        Self { time, kind: Self::ENDED.to_owned(), summary, node: None, problem }
    }

    /// Decodes a stored event, and makes its text safe to show.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut event: Self = serde_json::from_slice(bytes).ok()?;
        let fault = event.problem.iter_mut();
        let texts =
            fault.flat_map(|it| [&mut it.code, &mut it.subject, &mut it.severity, &mut it.remedy]);
        for text in texts.chain([&mut event.kind, &mut event.summary]) {
            *text = one_line(text, 2 * MAX_TEXT_BYTES);
        }
        Some(event)
    }

    /// The stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Whether someone should be told. A silent mount harms nobody: if another needs its locks, it
    /// loses its session, or that one reports its wait. A lost majority is stored only once it is over,
    /// so each node tells of that by itself.
    #[must_use]
    pub fn is_for_notification(&self) -> bool {
        self.problem
            .as_ref()
            .is_some_and(|it| !["mount_silent", "no_majority"].contains(&&*it.code))
    }

    /// Whether this is a note that a fault can repeat without end.
    #[must_use]
    pub fn is_of_fault(&self) -> bool {
        Topic::OF_FAULTS.iter().any(|topic| topic.name() == self.kind)
    }

    /// A word for tables: the severity of a problem that begins, `ended`, or else the kind.
    #[must_use]
    pub fn label(&self) -> &str {
        match &self.problem {
            Some(problem) if self.kind == Self::BEGAN => &problem.severity,
            Some(_) => "ended",
            None => &self.kind,
        }
    }

    /// The summary, with the node that has asked for it.
    #[must_use]
    pub fn text(&self) -> String {
        let by = self.node.map(|node| format!(" (by node {node})"));
        format!("{}{}", self.summary, by.unwrap_or_default())
    }

    /// The form for scripts.
    #[must_use]
    pub fn to_json(&self, number: Option<u64>) -> Value {
        let Self { time, kind, summary, node, problem } = self;
        let time = wire::pki::format_time(*time);
        json!({
            "number": number, "time": time, "kind": kind, "summary": summary, "node": node,
            "problem": problem,
        })
    }
}

impl From<Note> for Event {
    fn from(Note { time, topic, by, text }: Note) -> Self {
        let (kind, summary) = (topic.name().to_owned(), one_line(&text, MAX_TEXT_BYTES));
        Self { time, kind, summary, node: by, problem: None }
    }
}

fn one_line(text: &str, max_bytes: usize) -> String {
    let mut line = text.replace(char::is_control, " ");
    if line.len() > max_bytes {
        line.truncate(line.floor_char_boundary(max_bytes - 3));
        line.push_str("...");
    }
    line
}
