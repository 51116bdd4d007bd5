//! Decides when the recorded problems deserve a message, and what it says.
//!
//! A reboot begins half a dozen problems within a minute, and they end one after the other. The reader
//! needs two messages: "host3 is down" and "healthy again". So a problem is not announced while a
//! recent cause explains it, and the end of the cause waits for the problems that it explains. Both
//! waits end after [`GRACE`], so that a server which does not return with its machine is announced.

use std::{collections::BTreeMap, time::Duration};

use world::Time;

use super::{Look, Tracker};
use crate::{
    checks::{Link, Notice},
    event::{Announcement, Event, Fault},
    warning::Margin,
};

/// For how long a cause explains other problems after its end, and a symptom counts as passing.
const GRACE: Duration = Duration::from_secs(120);
/// The problems that one message describes. It counts the others.
const MAX_DESCRIBED: usize = 3;

/// What a look shows about the whole cluster.
#[derive(Clone, Debug, Default)]
pub struct Situation {
    pub(crate) urgent: Vec<&'static str>,
    /// What those who use the files notice.
    pub(crate) effect: &'static str,
    pub(crate) margin: Option<Margin>,
}

/// What one leader remembers. A new leader may send one message more.
#[derive(Default)]
pub(super) struct Announcer {
    /// The problems that can explain others, by their keys, and when each was last seen or hidden.
    causes: BTreeMap<String, (Fault, Time)>,
    has_looked: bool,
}

impl Announcer {
    /// The message that is due. `tracker` has the beginnings and the ends that follow from `look`.
    pub(super) fn announce(
        &mut self,
        tracker: &Tracker,
        look: &Look,
        (now, wall): (Time, i64),
    ) -> Option<Event> {
        let seen = || look.problems.iter().filter_map(|it| Some((it, it.problem.as_ref()?)));
        self.causes.retain(|_, (_, at)| now.since(*at) < GRACE);
        let open = tracker.open.values().filter_map(|it| it.problem.as_ref());
        // A new leader cannot know when the previous leader last saw a problem, and assumes that it just did.
        // Otherwise it could announce the end of a cause too early, and the recovery not at all.
        let is_new_leader = !std::mem::replace(&mut self.has_looked, true);
        let hidden = open.filter(|it| is_new_leader || look.ending(it).is_none());
        let ended = tracker.told.values().flatten().filter_map(|it| it.problem.as_ref());
        let present = seen().map(|(_, it)| it).chain(hidden).chain(ended.filter(|_| is_new_leader));
        for fault in present.filter(|it| it.check().link <= Link::Absence) {
            self.causes.insert(fault.key(), (fault.clone(), now));
        }
        let mut untold: Vec<_> =
            seen().filter(|(_, it)| !tracker.told.contains_key(&it.key())).collect();
        untold.sort_by_key(|(_, it)| it.check().link);
        let (mut news, mut explained) = (Vec::<(&Event, &Fault)>::new(), Vec::new());
        for (event, fault) in untold {
            let began = tracker.open.get(&fault.key());
            let is_lasting = began.is_some_and(|it| wall.abs_diff(it.time) >= GRACE.as_secs());
            let is_known = |key: &String, cause: &Fault| {
                cause.check().link < fault.check().link
                    || tracker.told.contains_key(key)
                    || news.iter().any(|(_, it)| it.key() == *key)
            };
            let has_cause =
                self.causes.iter().any(|(key, (it, _))| it.explains(fault) && is_known(key, it));
            if has_cause && !(is_lasting && fault.check().link == Link::Symptom) {
                explained.push(fault);
            } else if began.is_some() && fault.check().notice == Notice::Message {
                news.push((event, fault));
            }
        }
        let is_awaited = |key: &String| {
            self.causes
                .get(key)
                .is_some_and(|(cause, _)| explained.iter().any(|it| cause.explains(it)))
        };
        let ends = tracker.told.iter().filter_map(|(key, end)| Some((key, end.as_ref()?)));
        let ends: Vec<_> = ends.filter(|(key, _)| !is_awaited(key)).collect();
        if news.is_empty() && ends.is_empty() {
            return None;
        }
        self.causes.retain(|key, _| !ends.iter().any(|(ended, _)| *ended == key));
        news.sort_by_key(|(event, _)| event.rank());
        let is_problem =
            |event: &Event| event.problem.as_ref().is_some_and(|it| it.severity != "warning");
        let is_awaiting_end =
            |(key, began): (&String, &Event)| is_problem(began) && tracker.told.contains_key(key);
        let remaining = look.problems.iter().find(|it| is_problem(it));
        let has_recovered = ends.iter().any(|(_, end)| is_problem(end))
            && look.is_complete
            && remaining.is_none()
            && !tracker.open.iter().any(is_awaiting_end);
        let (summary, mut lines) = describe(&news, &ends, &look.situation, has_recovered);
        if let Some(problem) = remaining.filter(|_| news.is_empty()) {
            lines.push(format!("still {}: {}", problem.label(), problem.summary));
        }
        let label = news
            .first()
            .map_or(if has_recovered { "healthy" } else { "ended" }, |(it, _)| it.label());
        let announcement = Announcement {
            label: label.to_owned(),
            lines,
            opened: news.iter().map(|(_, it)| it.key()).collect(),
            closed: ends.iter().map(|(key, _)| (*key).clone()).collect(),
        };
        Some(Event::announcing(wall, &summary, announcement))
    }
}

/// The headline, and the other lines.
fn describe(
    news: &[(&Event, &Fault)],
    ends: &[(&String, &Event)],
    Situation { urgent, effect, margin }: &Situation,
    has_recovered: bool,
) -> (String, Vec<String>) {
    let begun = news.iter().map(|(it, fault)| {
        let text = format!("{}: {}", it.label(), fault.with_machine(&it.summary));
        (text, Some(format!("  remedy: {}", fault.remedy)))
    });
    let mut items: Vec<_> =
        begun.chain(ends.iter().map(|(_, end)| (end.summary.clone(), None))).collect();
    if has_recovered {
        // Any news is then a warning, and stays the headline.
        items.insert(news.len(), ("healthy again".to_owned(), None));
    }
    let more = items.len().saturating_sub(MAX_DESCRIBED);
    let described = items.into_iter().take(MAX_DESCRIBED);
    let mut lines: Vec<String> =
        described.flat_map(|(text, remedy)| [text].into_iter().chain(remedy)).collect();
    let mut headline = lines.remove(0);
    if let Some(others @ 1..) = news.len().checked_sub(1) {
        headline += &format!(" (and {others} more)");
    }
    if let Some((first, _)) = news.first().filter(|_| !urgent.is_empty()) {
        let label = format!("{}: ", first.label());
        headline = headline.replacen(&label, &format!("{label}{}; ", urgent.join("; ")), 1);
    }
    lines.extend((more > 0).then(|| format!("`plumeria events` shows {more} more.")));
    // The effect is that of the cluster's state, which a warning does not describe.
    let has_effect = |(_, fault): &(_, &Fault)| fault.severity != "warning" || !urgent.is_empty();
    lines.extend(news.iter().any(has_effect).then(|| format!("users notice: {effect}")));
    lines.extend(margin.map(|margin| format!("margin: {margin}")));
    (headline, lines)
}
