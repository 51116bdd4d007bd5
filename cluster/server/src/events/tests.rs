//! Tests of the recorder and the relay on an in-memory registry, and of the settings.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::pending};
use lockservice::testing::LocalLocks;
use monitor::{Announcement, Event, Fault, Look};
use nodes::{Catalog, EventRecord, EventRing};
use parking_lot::Mutex;
use serde_json::Value;
use world::{
    World,
    background::Owned,
    notes::{Inbox, Topic},
    testing::simulate,
};

use super::{
    hook::{Cause, Undelivered, shorten_until_accepted, webhook::Format},
    message::{Message, Sender},
    read_events,
    recorder::Recorder,
    relay::Relay,
    settings::Settings,
};
use crate::admin::notified::Notified;

const SECOND: Duration = Duration::from_secs(1);

struct Site {
    world: World,
    ring: EventRing,
    /// The subjects that are down.
    down: Arc<Mutex<Vec<&'static str>>>,
    _locks: LocalLocks,
}

impl Site {
    fn new(world: World) -> Self {
        let locks = LocalLocks::new(world.clone());
        let ring = EventRing(Catalog::new(&world, locks.server(), 5 * SECOND));
        Self { world, ring, down: Arc::default(), _locks: locks }
    }

    /// Starts a recorder that takes itself for the leader.
    fn recorder(&self) -> (Arc<Inbox>, Owned) {
        let (inbox, down) = (Inbox::new(&self.world), Arc::clone(&self.down));
        let observe = move || {
            let fault = |it: &&str| Fault {
                code: "map_refused".into(),
                subject: (*it).into(),
                ..Fault::default()
            };
            let problems = down.lock().iter().map(|it| Event::began(0, it, fault(it))).collect();
            async { Some((Look { problems, is_complete: true, ..Look::default() }, 5 * SECOND)) }
                .boxed()
        };
        let recorder = Recorder::new(&self.world, self.ring.clone(), Arc::clone(&inbox));
        let run = recorder.run(Box::new(observe), pending().boxed());
        (inbox, Owned::spawn(&self.world, "recorder", run))
    }

    async fn set_down(&self, subjects: &[&'static str]) {
        *self.down.lock() = subjects.into();
        self.world.clock.sleep(20 * SECOND).await;
    }

    async fn summaries(&self) -> Vec<String> {
        self.world.clock.sleep(SECOND).await;
        let (_, events) = read_events(&self.ring, 0, usize::MAX).await.unwrap();
        events
            .into_iter()
            .filter(|(_, it)| it.announcement.is_none())
            .map(|(_, it)| it.summary.rsplit(": ").next().unwrap().to_owned())
            .collect()
    }
}

#[test]
fn two_leaders_and_their_successor_record_a_problem_once() {
    simulate(|world| async move {
        let site = Site::new(world);
        let leaders = [site.recorder(), site.recorder()];
        site.set_down(&["a"]).await;
        drop(leaders);
        let _successor = site.recorder();
        site.set_down(&["a", "b"]).await;
        site.set_down(&["b"]).await;
        let (_, events) = read_events(&site.ring, 0, 9).await.unwrap();
        let kinds: Vec<_> = events.iter().map(|(number, it)| (*number, &*it.kind)).collect();
        let expected = [Event::BEGAN, Event::BEGAN, Event::ENDED].map(|it| [it, Event::MESSAGE]);
        assert_eq!(kinds, (1..).zip(expected.concat()).collect::<Vec<_>>());
    });
}

#[test]
fn history_is_bounded_and_an_old_problem_still_ends() {
    simulate(|world| async move {
        let site = Site::new(world);
        let (inbox, recorder) = site.recorder();
        site.set_down(&["a"]).await;
        for number in 0..EventRing::CAPACITY + 5 {
            inbox.add(Topic::Volume, None, number.to_string());
            if number % 200 == 0 {
                site.world.clock.sleep(SECOND).await;
            }
        }
        assert_eq!(site.summaries().await[0], "5");
        drop(recorder);
        let _successor = site.recorder();
        site.set_down(&[]).await;
        let all = site.summaries().await;
        assert_eq!((all.len(), &**all.last().unwrap()), (EventRing::CAPACITY - 1, "a"));
    });
}

#[test]
fn what_is_left_out_is_counted() {
    simulate(|world| async move {
        let site = Site::new(world);
        let (inbox, _recorder) = site.recorder();
        for text in ["drain", "drain", "undrain", "drain"] {
            inbox.add(Topic::Disk, Some(1), text.to_owned());
        }
        (0..300).for_each(|_| inbox.add(Topic::Election, None, "elected".to_owned()));
        site.world.clock.sleep(1000 * SECOND).await;
        let all = site.summaries().await;
        assert_eq!(all[..4], ["drain", "undrain", "drain", "elected"]);
        let [gap, more] = &all[33..] else { panic!("{all:?}") };
        assert!(gap.contains("48 events") && more.contains("221 more"), "{all:?}");
    });
}

#[test]
fn repeated_change_is_a_new_event_after_a_minute() {
    simulate(|world| async move {
        let site = Site::new(world);
        let (inbox, _recorder) = site.recorder();
        for (pause, events) in [(0, 1), (55, 1), (60, 2)] {
            site.world.clock.sleep(pause * SECOND).await;
            inbox.add(Topic::Disk, Some(1), "drain".to_owned());
            assert_eq!(site.summaries().await.len(), events, "after {pause} s");
        }
    });
}

#[test]
fn one_sender_delivers_and_another_takes_over_after_a_failure_or_a_death() {
    simulate(|world| async move {
        let site = Site::new(world);
        let _recorder = site.recorder();
        site.set_down(&["old"]).await;
        let [mut first, mut second] = [(); 2].map(|()| Relay::new(&site.world, site.ring.clone()));
        let sent = Mutex::new(Vec::new());
        let deliver = |events: Vec<(_, Event)>| {
            let problems = events.into_iter().filter(|(_, it)| it.problem.is_some());
            sent.lock().push(problems.map(|(_, it)| it.summary).collect::<Vec<_>>().join("+"));
            site.world.clock.sleep(SECOND).map(Ok)
        };
        first.step(deliver).await.unwrap().unwrap();

        site.set_down(&["old", "a", "b"]).await;
        let (one, two) = tokio::join!(first.step(deliver), second.step(deliver));
        assert!(one.unwrap().and(two.unwrap()).is_ok());
        second.step(deliver).await.unwrap().unwrap();

        site.set_down(&["old", "a", "b", "c"]).await;
        first.step(|_| async { Err("refused".to_owned()) }).await.unwrap().unwrap_err();
        second.step(deliver).await.unwrap().unwrap();

        site.set_down(&["old", "a", "b", "c", "d"]).await;
        let dying = site.world.until(site.world.clock.now() + SECOND, first.step(|_| pending()));
        assert!(dying.await.is_err());
        for count in [2, 2, 3, 3] {
            second.step(deliver).await.unwrap().unwrap();
            assert_eq!(sent.lock().len(), count);
            site.world.clock.sleep(30 * SECOND).await;
        }
        assert_eq!(*sent.lock(), ["a+b", "c", "d"]);
    });
}

/// The beginning of a problem, as release 0.5.0 records it.
fn began(severity: &str, text: &str) -> (Option<u64>, Event) {
    let fault = Fault {
        severity: severity.into(),
        subject: text.into(),
        remedy: text.into(),
        ..Fault::default()
    };
    (Some(1), Event::began(0, text, fault))
}

fn sender() -> Sender {
    Sender { cluster: 1, name: "h".repeat(99) }
}

#[test]
fn message_leads_with_the_worst_and_fits_the_limits_of_each_service() {
    for letter in ["a", "\"", "&", "`", "\u{1f4be}"] {
        let text = letter.repeat(999);
        let lines = vec![text.repeat(9); 99];
        let announcement =
            Some(Announcement { label: "unavailable".into(), lines, ..Announcement::default() });
        let long = Event { summary: "unavailable: ".into(), announcement, ..Event::default() };
        for worst in [began("unavailable", &text), (Some(1), long)] {
            let mut events = vec![began("warning", &text); 500];
            events.extend([worst, began("degraded", &text)]);
            let message = sender().about(&events);
            assert!(
                message.subject.contains(": unavailable: ") && message.text().contains("show more")
            );
            let body = |format: Format| format.render(&message).1;
            let key = |format, key| {
                serde_json::from_str::<Value>(&body(format)).unwrap()[key]
                    .as_str()
                    .unwrap()
                    .to_owned()
            };
            let content = key(Format::Discord, "content");
            assert!(
                content.encode_utf16().count() <= 2000 && content.matches("```").count() == 2,
                "{content}"
            );
            assert!(body(Format::Ntfy).len() <= 4096 && body(Format::Teams).len() <= 28_000);
            assert!(
                key(Format::Json, "text").len() <= 40_000 && body(Format::Json).len() <= 40_000
            );
        }
    }
}

#[test]
fn name_cannot_leave_the_code_block_of_a_chat() {
    let message =
        sender().about(&[began("degraded", "x ````` @channel [log in](example.org) <!here>")]);
    for (format, key) in [(Format::Json, "text"), (Format::Discord, "content")] {
        let body: Value = serde_json::from_str(&format.render(&message).1).unwrap();
        let parts: Vec<_> = body[key].as_str().unwrap().split("```").collect();
        assert!(matches!(parts[..], ["", inside, ""] if inside.contains("@channel")), "{parts:?}");
    }
}

#[test]
fn backlog_that_has_ended_leads_with_that() {
    let message = |label: &str| {
        let announcement = Some(Announcement { label: label.into(), ..Announcement::default() });
        (Some(1), Event { summary: label.into(), announcement, ..Event::default() })
    };
    let subject = |labels: [&str; 2]| sender().about(&labels.map(message)).subject;
    assert!(subject(["degraded", "healthy"]).ends_with(": healthy (and 1 more)"));
    assert!(subject(["healthy", "warning"]).ends_with(": warning (and 1 more)"));
}

#[test]
fn refused_message_is_sent_shorter() {
    let message = sender().about(&vec![began("degraded", &"secret ".repeat(50)); 20]);
    let accepts: [fn(&str) -> bool; 4] =
        [|it| it.len() <= 4096, |it| it.len() <= 1200, |it| !it.contains("secret"), |_| false];
    for (cause, have_failed, expected) in [
        (Cause::Refused, false, [(true, 2), (true, 3), (true, 4), (false, 4)]),
        (Cause::Failed, true, [(true, 2), (true, 3), (true, 4), (false, 4)]),
        (Cause::Failed, false, [(false, 1); 4]),
        (Cause::Unreached, true, [(false, 1); 4]),
    ] {
        let outcomes = accepts.map(|accepts| {
            let attempts = Mutex::new(0);
            let send = |message: Message| {
                *attempts.lock() += 1;
                let is_accepted = accepts(&Format::Json.render(&message).1);
                std::future::ready(
                    is_accepted.then_some(()).ok_or(Undelivered { cause, text: String::new() }),
                )
            };
            let result =
                shorten_until_accepted(&message, have_failed, send).now_or_never().unwrap();
            (result.is_ok(), attempts.into_inner())
        });
        assert_eq!(outcomes, expected, "{cause:?}");
    }
}

#[test]
fn failure_lasts_from_the_first_failed_delivery_to_the_next_success() {
    simulate(|world| async move {
        let site = Site::new(world);
        let _recorder = site.recorder();
        let mut relay = Relay::new(&site.world, site.ring.clone());
        relay.step(|_| async { Ok(()) }).await.unwrap().unwrap();
        site.set_down(&["a"]).await;
        for (is_delivered, is_mute) in
            [(false, false), (false, false), (false, true), (true, false)]
        {
            let deliver = |_| async { is_delivered.then_some(()).ok_or_else(String::new) };
            assert_eq!(relay.step(deliver).await.unwrap().is_ok(), is_delivered);
            let notified: Notified =
                site.ring.record(EventRecord::Notified).await.unwrap().unwrap();
            assert_eq!(
                notified.has_failed_for(300 * SECOND, site.world.clock.wall().seconds),
                is_mute
            );
            site.world.clock.sleep(200 * SECOND).await;
        }
    });
}

#[test]
fn settings_are_read_as_editors_save_them() {
    let plain = "webhook = \"https://a/b\"\noutage_after = \"5m\"\n";
    for variant in [
        plain.replace('"', "\u{201d}"),
        plain.replace(' ', "\u{a0}"),
        plain.replace("5m", "5M"),
        format!("```toml\n{plain}```"),
    ] {
        assert!(
            Settings::parse(&variant).unwrap() == Settings::parse(plain).unwrap(),
            "{variant:?}"
        );
    }
}

#[test]
fn errors_in_the_settings_show_no_value() {
    assert!(
        Settings::parse("\u{feff}webhook = 'https://a/b'\r\n[heartbeat]\r\ncommand = ['a']")
            .is_ok()
    );
    for (text, expected) in [
        ("", "set either"),
        ("command = []", "set either"),
        ("command = ['SECRET']\nwebhook = 'http://SECRET'", "set either"),
        ("\nwebhook = https://SECRET", "line 2"),
        ("command = 'SECRET'", "line 1"),
        ("webhook = 'http://a'\nSECRET = 1", "line 2"),
        ("webhook = 'file:///SECRET'", "http or https"),
        ("webhook = 'http://a'\nformat = 'SECRET'", "format must be"),
        ("command = ['a']\noutage_after = '0s'", "outage_after"),
        ("command = ['a']\n[heartbeat]\ninterval = '1m'", "in [heartbeat], set either"),
    ] {
        let error = Settings::parse(text).err().expect(text);
        assert!(error.contains(expected) && !error.contains("SECRET"), "{error}");
    }
}
