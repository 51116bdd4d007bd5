//! One entry of the cluster's history. The JSON form is stored, so fields may only be added.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use world::notes::{Note, Topic};

use crate::format;

const MAX_TEXT_BYTES: usize = 400;
/// The history shortens a longer subject.
pub const MAX_SUBJECT_BYTES: usize = 100;

/// Something that has happened in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// In seconds since 1970.
    pub time: i64,
    /// [`Self::BEGAN`], [`Self::ENDED`], [`Self::MESSAGE`] or the name of a note's topic.
    pub kind: String,
    /// One line.
    pub summary: String,
    /// The node that has asked for a change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The problem that has begun or ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Fault>,
    /// The rest of a message, whose headline is the summary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announcement: Option<Announcement>,
    /// Release 0.5.0 records no messages, and each of its problems is sent by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_announced_apart: bool,
}

/// What a message says after its headline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Announcement {
    /// The worst severity of the new problems, or else `ended` or `healthy`.
    pub label: String,
    /// The text.
    pub lines: Vec<String>,
    /// The keys of the problems whose beginnings it tells.
    pub opened: Vec<String>,
    /// The keys of those whose ends it tells.
    pub closed: Vec<String>,
}

/// Why a problem has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It was seen to be gone.
    Gone,
    /// Its subject no longer exists.
    Removed,
    /// Its server has a new disk.
    Replaced,
    /// An operator has dismissed it.
    Acknowledged,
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
    /// The name of the subject's machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// When a certificate expires, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<i64>,
    /// `gone`, `removed`, `replaced` or `acknowledged`, once it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<String>,
}

impl Fault {
    /// What tells it from all other problems.
    pub(crate) fn key(&self) -> String {
        format!("{} {}", self.code, self.subject)
    }

    /// `summary`, with the name of the machine in front unless it has that.
    pub(crate) fn with_machine(&self, summary: &str) -> String {
        match &self.machine {
            Some(machine) if !summary.contains(machine) => format!("{machine}: {summary}"),
            _ => summary.to_owned(),
        }
    }
}

impl Event {
    /// The kind of the event with which a problem begins.
    pub const BEGAN: &str = "problem_began";
    /// The kind of the event with which it ends.
    pub const ENDED: &str = "problem_ended";
    /// The kind of the event that is sent as a notification.
    pub const MESSAGE: &str = "message";

    /// The beginning of a problem.
    #[must_use]
    pub fn began(time: i64, summary: &str, fault: Fault) -> Self {
        let (subject, remedy) =
            (Self::subject(&fault.subject), one_line(&fault.remedy, MAX_TEXT_BYTES));
        let problem = Some(Fault { subject, remedy, ..fault });
        let summary = one_line(summary, MAX_TEXT_BYTES);
        Self { time, kind: Self::BEGAN.to_owned(), summary, problem, ..Self::default() }
    }

    /// The form in which a subject is recorded.
    pub(crate) fn subject(name: &str) -> String {
        one_line(name, MAX_SUBJECT_BYTES)
    }

    /// The end of the problem that has begun with this event, and was last seen at `gone_at`.
    #[must_use]
    pub fn ended(&self, ending: Ending, gone_at: i64, time: i64) -> Self {
        let lasted = format::time_span(gone_at.saturating_sub(self.time).max(0).unsigned_abs());
        let fault = self.problem.clone().unwrap_or_default();
        let (name, how) = match ending {
            Ending::Gone => ("gone", String::new()),
            Ending::Removed => ("removed", format!(", because {} was removed", fault.subject)),
            Ending::Replaced => ("replaced", ", because the disk was replaced".to_owned()),
            Ending::Acknowledged => ("acknowledged", ", because it was acknowledged".to_owned()),
        };
        let summary = format!("ended after {lasted}{how}: {}", fault.with_machine(&self.summary));
        let problem = Some(Fault { remedy: String::new(), ending: Some(name.to_owned()), ..fault });
        Self { time, kind: Self::ENDED.to_owned(), summary, problem, ..Self::default() }
    }

    pub(crate) fn announcing(time: i64, headline: &str, announcement: Announcement) -> Self {
        let (kind, summary) = (Self::MESSAGE.to_owned(), headline.to_owned());
        Self { time, kind, summary, announcement: Some(announcement), ..Self::default() }
            .made_safe()
    }

    /// What an operator stores to acknowledge the problem that has begun with this event.
    pub(crate) fn receipt(&self) -> String {
        format!("{} since {}", self.problem.as_ref().map(Fault::key).unwrap_or_default(), self.time)
    }

    /// Decodes a stored event, and makes its text safe to show.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().map(Self::made_safe)
    }

    fn made_safe(mut self) -> Self {
        let of_fault = self.problem.iter_mut().flat_map(|it| {
            let texts = [&mut it.code, &mut it.subject, &mut it.severity, &mut it.remedy];
            texts.into_iter().chain(&mut it.machine).chain(&mut it.ending)
        });
        let lines = self.announcement.iter_mut().flat_map(|it| &mut it.lines);
        for text in of_fault.chain(lines).chain([&mut self.kind, &mut self.summary]) {
            *text = one_line(text, 2 * MAX_TEXT_BYTES);
        }
        self
    }

    /// The stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Whether someone must be told now.
    #[must_use]
    pub fn is_news(&self) -> bool {
        self.announcement.is_some() || self.is_for_notification() && !self.is_announced_apart
    }

    /// Lower for worse news.
    #[must_use]
    pub fn rank(&self) -> usize {
        let label = self.announcement.as_ref().map_or(self.label(), |it| &it.label);
        let labels = ["unavailable", "degraded", "warning"];
        labels.iter().position(|it| *it == label).unwrap_or(labels.len())
    }

    /// Whether this tells what a coordinator has done, and does not follow from a look.
    #[must_use]
    pub const fn is_note(&self) -> bool {
        self.problem.is_none() && self.announcement.is_none()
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
        let Self { time, kind, summary, node, problem, .. } = self;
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
        Self { time, kind, summary, node: by, ..Self::default() }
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
