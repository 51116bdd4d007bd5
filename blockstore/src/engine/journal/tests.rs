//! The journal on a real disk, damaged behind its back.

use std::os::unix::fs::FileExt;

use super::*;
use crate::ids::{BlockId, BlockVersion, ChainVersion, Order, Volume};

/// What is found when the journal in `dir` is opened from a filling on: blocks, and the first byte of their page.
fn open(dir: &Path, filling: Filling) -> (Journal, [Vec<(u64, Option<u8>)>; 2]) {
    let (journal, noted) = Journal::open(&World::real(), dir, filling).unwrap();
    let pages = |layer: Layer| {
        let page = |dirty: &Dirty| match &dirty.pages[3] {
            Some(Page::Whole { bytes, .. }) => Some(bytes[0]),
            _ => None,
        };
        let mut found: Vec<_> =
            layer.blocks.iter().map(|(key, dirty)| (key.id.block, page(dirty))).collect();
        found.sort_unstable();
        found
    };
    (journal, [noted.older, noted.newer].map(pages))
}

fn fill(journal: &mut Journal, records: std::ops::Range<u64>) {
    for number in records {
        journal.append([change(number)].iter()).unwrap();
    }
}

/// Damages the file of a filling.
fn spoil(dir: &Path, filling: u64, at: u64, bytes: &[u8]) {
    let path = dir.join(format!("journal.{}", filling % 2));
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(bytes, at).unwrap();
}

/// A journal with records of a page each, and what is found when it is opened again after damage.
fn after(records: u64, at: u64, bytes: &[u8]) -> (Journal, Vec<(u64, Option<u8>)>) {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, found) = open(dir.path(), Filling::default());
    assert_eq!(found, [[], []]);
    fill(&mut journal, 0..records);
    spoil(dir.path(), 0, at, bytes);
    let (journal, [older, newer]) = open(dir.path(), Filling::default());
    assert_eq!(older, []);
    (journal, newer)
}

fn change(number: u64) -> (Key, Dirty) {
    let bytes = Bytes::from(vec![number as u8 + 1; PAGE_BYTES]);
    let version = BlockVersion { chain: ChainVersion(1), order: Order(number) };
    let mut dirty = Dirty { version, ..Dirty::default() };
    dirty.pages[3] = Some(Page::Whole { sum: checksum(&bytes), bytes });
    (Key::of(BlockId { volume: Volume(1), block: number }), dirty)
}

#[tokio::test]
async fn records_are_read_again_in_order_and_followed_by_new_ones() {
    let (mut journal, found) = after(3, 0, b"");
    assert_eq!(found, [(0, Some(1)), (1, Some(2)), (2, Some(3))]);
    let next = journal.next;
    assert_eq!((next.number, next.at), (3, 6 * PAGE));
    fill(&mut journal, 9..10);
    assert!(journal.read(next).is_some_and(|record| record.whole));
    journal.append([].iter()).unwrap();
    assert_eq!(journal.next.number, 4, "nothing is no record");
}

#[tokio::test]
async fn a_record_that_power_loss_tore_is_none() {
    let (journal, found) = after(3, 5 * PAGE + 512, &[0; 512]);
    assert_eq!(found, [(0, Some(1)), (1, Some(2))]);
    assert_eq!((journal.next.number, journal.next.at), (2, 4 * PAGE));
}

#[tokio::test]
async fn a_page_that_rotted_is_lost_alone() {
    let (_, found) = after(3, 3 * PAGE + 9, b"rot");
    assert_eq!(found, [(0, Some(1)), (1, None), (2, Some(3))]);
}

#[tokio::test]
async fn a_head_that_rotted_costs_nothing() {
    for at in [0, 5, 9, 17, 25, 29, 40] {
        for record in [0, 1] {
            let (_, found) = after(3, record * 2 * PAGE + at, b"rot");
            assert_eq!(
                found,
                [(0, Some(1)), (1, Some(2)), (2, Some(3))],
                "{record} spoilt at {at}"
            );
        }
    }
}

/// All behind it was lost too, and the only copy showed older bytes than were flushed.
#[tokio::test]
async fn of_a_record_that_the_disk_lost_it_is_known_which_pages_it_had() {
    let (_, found) = after(4, 2 * PAGE, &[0; 2 * PAGE_BYTES]);
    assert_eq!(found, [(0, Some(1)), (1, None), (2, Some(3)), (3, Some(4))]);
}

#[tokio::test]
async fn the_first_record_after_a_start_has_the_head_before_it_too() {
    let dir = tempfile::tempdir().unwrap();
    fill(&mut open(dir.path(), Filling::default()).0, 0..1);
    fill(&mut open(dir.path(), Filling::default()).0, 1..2);
    spoil(dir.path(), 0, 0, b"rot");
    assert_eq!(open(dir.path(), Filling::default()).1[1], [(0, Some(1)), (1, Some(2))]);
}

#[tokio::test]
async fn behind_two_lost_heads_nothing_is_believed_and_it_is_known_that_there_was_more() {
    let (mut journal, found) = after(5, 2 * PAGE, &[0; 3 * PAGE_BYTES]);
    assert_eq!(found, [(0, Some(1))]);
    assert_eq!(journal.later(), Some(6 * PAGE));
    for number in [8, 9] {
        fill(&mut journal, number..number + 1);
        assert!(journal.read(journal.next).is_none(), "what lies behind followed another record");
    }
    assert_eq!(journal.next.at, 6 * PAGE);
}

#[tokio::test]
async fn a_filling_that_slots_do_not_have_yet_is_found_beside_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path(), Filling::default());
    fill(&mut journal, 0..2);
    let second = journal.turn().unwrap();
    assert_eq!(open(dir.path(), Filling::default()).1, [vec![], vec![(0, Some(1)), (1, Some(2))]]);
    fill(&mut journal, 1..3);
    let (found, both) = open(dir.path(), Filling::default());
    assert_eq!(both, [[(0, Some(1)), (1, Some(2))], [(1, Some(2)), (2, Some(3))]]);
    assert_eq!((found.next, found.filling()), (journal.next, second));
    assert_eq!(
        open(dir.path(), second).1,
        [vec![], vec![(1, Some(2)), (2, Some(3))]],
        "slots have the first"
    );
    // A page of the last record before the turn is lost alone; nothing is believed that follows a head that is lost with its copy.
    spoil(dir.path(), 0, 3 * PAGE, b"rot");
    assert_eq!(open(dir.path(), Filling::default()).1[0], [(0, Some(1)), (1, None)]);
    spoil(dir.path(), 0, 2 * PAGE, b"rot");
    assert_eq!(open(dir.path(), Filling::default()).1[0], [(0, Some(1)), (1, None)]);
    spoil(dir.path(), 1, journal.last.len() as u64, b"rot");
    let (mut journal, found) = open(dir.path(), Filling::default());
    assert_eq!(found, [vec![], vec![(0, Some(1))]]);
    fill(&mut journal, 6..7);
    let second = journal.turn().unwrap();
    assert_eq!(open(dir.path(), second).1, [[], []], "what was not believed once never is");
}

#[tokio::test]
async fn records_of_an_earlier_filling_do_not_count() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path(), Filling::default());
    fill(&mut journal, 0..5);
    journal.turn().unwrap();
    let third = journal.turn().unwrap();
    fill(&mut journal, 7..8);
    let (journal, found) = open(dir.path(), third);
    assert_eq!(found, [vec![], vec![(7, Some(8))]]);
    assert_eq!(journal.later(), None);
    let none = tempfile::tempdir().unwrap();
    assert!(Journal::open(&World::real(), none.path(), third).is_err(), "it was there");
}
