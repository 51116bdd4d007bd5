//! The text of a notification.

use client::format_time;
use monitor::Event;
use serde_json::{Value, json};

/// More events would not fit into an environment variable.
const MAX_EVENTS: usize = 20;
const MAX_EVENT_BYTES: usize = 24 << 10;
const MAX_SUBJECT_CHARS: usize = 200;
/// With the signature, a text stays below Discord's 2,000 characters, which is the lowest limit.
const MAX_BODY_BYTES: usize = 1750;
const MAX_NAME_BYTES: usize = 64;
const SEE_MORE: &str = "`plumeria health` and `plumeria events` show more.";

/// The node that sends a message.
#[derive(Clone)]
pub(super) struct Sender {
    pub(super) cluster: u128,
    pub(super) name: String,
}

#[derive(Clone)]
pub(super) struct Message {
    /// `problems`, `test` or `heartbeat`.
    kind: &'static str,
    sender: Sender,
    /// One line.
    pub(super) subject: String,
    body: String,
    events: Vec<Value>,
}

impl Sender {
    pub(super) fn plain(&self, kind: &'static str, sentence: &str) -> Message {
        let subject = format!("Plumeria {:08x}: {sentence}", self.cluster >> 96);
        let subject = subject.chars().take(MAX_SUBJECT_CHARS).collect();
        Message {
            kind,
            sender: self.clone(),
            subject,
            body: sentence.to_owned(),
            events: Vec::new(),
        }
    }

    pub(super) fn heartbeat(&self) -> Message {
        self.plain("heartbeat", "the cluster has a leader")
    }

    /// One message for `events`, which are oldest first. Those of the history have numbers. The text
    /// has the news among them, and the JSON the beginnings and the ends.
    pub(super) fn about(&self, events: &[(Option<u64>, Event)]) -> Message {
        let has_text =
            |(number, event): &&(Option<u64>, Event)| number.is_none() || event.is_news();
        let mut news: Vec<_> =
            events.iter().filter(has_text).map(|(_, it)| it).enumerate().collect();
        // After a backlog, the reader must not take an old alarm for the present state.
        let is_healthy =
            |it: &Event| it.announcement.as_ref().is_some_and(|it| it.label == "healthy");
        let last = news.len().saturating_sub(1);
        news.sort_by_key(|&(at, it)| (!(at == last && is_healthy(it)), it.rank(), last - at));
        let mut sentence = news.first().map(|(_, it)| headline(it)).unwrap_or_default();
        if last > 0 {
            sentence += &format!(" (and {last} more)");
        }
        let (mut shown, mut room) = (Vec::new(), MAX_BODY_BYTES - SEE_MORE.len());
        for (at, event) in &news {
            let mut text = paragraph(event);
            if shown.is_empty() || text.len() <= room {
                let is_cut = text.len() > room;
                text.truncate(text.floor_char_boundary(room - 4 * usize::from(is_cut)));
                text += if is_cut { "...\n" } else { "" };
                room -= text.len();
                shown.push((*at, text));
            }
        }
        shown.sort();
        let more = if shown.len() < news.len() { SEE_MORE } else { "" };
        let body = shown.into_iter().map(|(_, text)| text).collect::<String>() + more;
        Message {
            body: body.trim_end().to_owned(),
            events: newest(events),
            ..self.plain("problems", &sentence)
        }
    }
}

fn headline(event: &Event) -> String {
    match event.kind == Event::BEGAN {
        true => format!("{}: {}", event.label(), event.summary),
        false => event.summary.clone(),
    }
}

fn paragraph(event: &Event) -> String {
    let remedy = event.problem.iter().filter(|it| !it.remedy.is_empty());
    let mut lines = vec![format!("{} {}", format_time(event.time), headline(event))];
    lines.extend(remedy.map(|it| format!("  remedy: {}", it.remedy)));
    lines.extend(event.announcement.iter().flat_map(|it| it.lines.clone()));
    lines.join("\n") + "\n"
}

/// The JSON of the newest beginnings and ends.
fn newest(events: &[(Option<u64>, Event)]) -> Vec<Value> {
    let problems = events.iter().rev().filter(|(_, event)| event.problem.is_some());
    let mut bytes = 0;
    let fits = |json: &Value| {
        bytes += json.to_string().len();
        bytes <= MAX_EVENT_BYTES
    };
    let mut newest: Vec<_> = problems
        .take(MAX_EVENTS)
        .map(|(number, event)| event.to_json(*number))
        .take_while(fits)
        .collect();
    newest.reverse();
    newest
}

impl Message {
    pub(super) fn text(&self) -> String {
        let Sender { cluster, name } = &self.sender;
        let name = &name[..name.floor_char_boundary(MAX_NAME_BYTES)];
        format!("{}\n\nSent by {name} of the Plumeria cluster {cluster:032x}.\n", self.body)
    }

    pub(super) fn json(&self) -> Value {
        let Self { kind, sender, subject, events, .. } = self;
        let cluster = format!("{:032x}", sender.cluster);
        json!({ "kind": kind, "cluster": cluster, "sender": sender.name, "subject": subject, "events": events })
    }

    /// What to try if a receiver refuses this. The last has no text that a filter could object to.
    pub(super) fn shorter_forms(&self) -> Vec<Self> {
        if self.kind != "problems" {
            return Vec::new();
        }
        let without_events = Self { events: Vec::new(), ..self.clone() };
        let subject =
            Self { body: format!("{}\n{SEE_MORE}", self.subject), ..without_events.clone() };
        let bare = self
            .sender
            .plain(self.kind, "there is news; see `plumeria health` and `plumeria events`");
        vec![without_events, subject, bare]
    }
}
