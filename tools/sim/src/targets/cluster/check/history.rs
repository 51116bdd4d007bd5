//! E1: the cluster's history has each event once, and each problem begins and ends in turn, as do the
//! messages about it.

use std::collections::BTreeSet;

use monitor::Event;

pub(in crate::targets::cluster) const NAME: &str = "E1 the history has each event once";

/// The notes among `events` must all have had different texts.
pub(in crate::targets::cluster) fn violation(events: &[(u64, Event)]) -> Option<String> {
    let (mut notes, mut open, mut told) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut is_right = |event: &Event| match &event.problem {
        None if let Some(message) = &event.announcement => {
            message.closed.iter().all(|key| told.remove(key))
                && message.opened.iter().all(|key| told.insert(key.clone()))
        }
        None => notes.insert(event.summary.clone()),
        Some(fault) if event.kind == Event::BEGAN => open.insert(fault.subject.clone()),
        Some(fault) => open.remove(&fault.subject),
    };
    let mut numbered = (1..).zip(events);
    let wrong = numbered.find(|(expected, (number, event))| number != expected || !is_right(event));
    wrong.map(|(expected, found)| format!("event {expected} is {found:?}, in {events:?}"))
}

#[cfg(test)]
mod tests {
    use monitor::{Ending, Event, Fault};

    use super::violation;

    #[test]
    fn repetitions_and_gaps_are_found() {
        let began = Event::began(0, "down", Fault::default());
        let (ended, note) = (began.ended(Ending::Gone, 1, 1), Event::default());
        for (events, is_right) in [
            ([(1, &began), (2, &ended), (3, &began)], true),
            ([(1, &began), (2, &note), (3, &began)], false),
            ([(1, &began), (2, &ended), (3, &ended)], false),
            ([(1, &note), (2, &began), (3, &note)], false),
            ([(1, &began), (2, &ended), (4, &note)], false),
        ] {
            let events = events.map(|(number, event)| (number, event.clone()));
            assert_eq!(violation(&events).is_none(), is_right, "{events:?}");
        }
    }
}
