//! Tests of the name records and their lifetimes.

use super::*;

const DIR: Ino = Ino(5);
const OTHER: Ino = Ino(6);
const ID: FileId = FileId { ino: InodeNo(9), generation: 1 };
const FILE: Target = Target::Inode(ID, Kind::File);

fn at(millis: u64) -> Time {
    Time::ZERO + Duration::from_millis(millis)
}

fn reply(name: &[u8], received: u64) -> Reply<'_> {
    let lease = Duration::from_secs(20);
    Reply {
        directory: DIR,
        name,
        target: FILE,
        received: at(received),
        lease,
        long: None,
        stamp: None,
    }
}

fn look_up(names: &mut Names, name: &[u8], millis: u64) -> Duration {
    names.record(reply(name, millis), at(millis))
}

fn cached(names: &Names, directory: Ino) -> Vec<Vec<u8>> {
    assert!(names.is_unverified(directory));
    names.to_compare(directory, None).into_iter().map(|(name, _)| name.to_vec()).collect()
}

#[test]
fn lifetime_follows_lease() {
    let mut names = Names::new(0);
    assert_eq!(look_up(&mut names, b"a", 0), SHORT_LIFETIME);
    let short = Reply { lease: Duration::from_secs(1), ..reply(b"a", 0) };
    assert_eq!(names.record(short, at(0)), Duration::from_secs(1));
}

#[test]
fn reply_racing_revocation_is_not_cached() {
    let mut names = Names::new(0);
    names.revoked(DIR, at(10));
    assert!(!names.is_unverified(DIR), "no name was cached");
    assert_eq!(names.record(reply(b"a", 9), at(11)), Duration::ZERO);
    assert_eq!(names.record(reply(b"a", 9), at(60_000)), Duration::ZERO);
    assert_eq!(look_up(&mut names, b"a", 60_000), SHORT_LIFETIME);
}

#[test]
fn often_revoked_directory_caches_only_subdirectories() {
    let mut names = Names::new(0);
    names.revoked(DIR, at(10));
    names.revoked(DIR, at(20));
    assert_eq!(look_up(&mut names, b"file", 30), Duration::ZERO);
    let target = Target::Inode(ID, Kind::Directory);
    assert_eq!(names.record(Reply { target, ..reply(b"dir", 30) }, at(30)), SHORT_LIFETIME);
    assert_eq!(look_up(&mut names, b"file", 220), SHORT_LIFETIME);
}

#[test]
fn revocation_restarts_verification() {
    let mut names = Names::new(0);
    look_up(&mut names, b"a", 0);
    names.revoked(DIR, at(1));
    assert_eq!(look_up(&mut names, b"b", 2), Duration::ZERO);
    let revision = names.revision(DIR).unwrap();
    names.revoked(DIR, at(3));
    names.verified(DIR, revision, Compared::default(), at(4));
    assert_eq!(cached(&names, DIR), [b"a"]);
    names.verified(DIR, names.revision(DIR).unwrap(), Compared::default(), at(5));
    assert_eq!(look_up(&mut names, b"b", 300), SHORT_LIFETIME);
}

#[test]
fn contended_directory_caches_nothing() {
    let mut names = Names::new(0);
    look_up(&mut names, b"a", 0);
    names.revoked(DIR, at(1));
    let compared = Compared { changed: names.to_compare(DIR, None), unchanged: Vec::new() };
    names.verified(DIR, names.revision(DIR).unwrap(), compared, at(2));
    names.revoked(DIR, at(9_000));
    assert_eq!(look_up(&mut names, b"a", 15_000), Duration::ZERO);
    assert_eq!(look_up(&mut names, b"a", 19_000), SHORT_LIFETIME);
}

#[test]
fn records_follow_renames() {
    let mut names = Names::new(0);
    look_up(&mut names, b"a", 0);
    names.revoked(DIR, at(1));
    names.renamed((DIR, b"a"), (OTHER, b"b"), false, at(2));
    assert!(cached(&names, DIR).is_empty());
    assert_eq!(cached(&names, OTHER), [b"b"]);
    names.renamed((DIR, b"c"), (OTHER, b"b"), true, at(3));
    assert_eq!(cached(&names, DIR), [b"c"]);
}

#[test]
fn records_are_limited_and_time_out() {
    let mut names = Names::new(0);
    for number in 0..MAX_RECORDS {
        assert_eq!(look_up(&mut names, &number.to_be_bytes(), 0), SHORT_LIFETIME);
    }
    assert_eq!(look_up(&mut names, b"file", 0), Duration::ZERO);
    let directory = Reply { target: Target::Inode(ID, Kind::Directory), ..reply(b"directory", 0) };
    assert_eq!(names.record(directory, at(0)), SHORT_LIFETIME);
    names.sweep(at(6_000), |_| true);
    assert_eq!(look_up(&mut names, b"file", 6_000), SHORT_LIFETIME);
    assert_eq!(names.records, 1);
}

const HOUR: Duration = Duration::from_secs(3600);
const CAPACITY: u64 = 1 << 20;

fn look_up_long(names: &mut Names, name: &[u8], millis: u64) -> Duration {
    names.record(Reply { long: Some(HOUR), ..reply(name, millis) }, at(millis))
}

/// Revokes and verifies the directory, in which nothing has changed.
fn verify(names: &mut Names, millis: u64) -> Records {
    names.revoked(DIR, at(millis));
    let compared = Compared { changed: Vec::new(), unchanged: names.to_compare(DIR, None) };
    names.verified(DIR, names.revision(DIR).unwrap(), compared, at(millis))
}

#[test]
fn only_a_quiet_directory_gives_long_lifetimes() {
    let mut names = Names::new(CAPACITY);
    assert_eq!(look_up_long(&mut names, b"a", 0), HOUR);
    verify(&mut names, 1_000);
    assert_eq!(look_up_long(&mut names, b"b", 2_000), SHORT_LIFETIME);
    assert_eq!(look_up_long(&mut names, b"b", 4_000), HOUR);
    let uncached = Reply { lease: Duration::ZERO, long: Some(HOUR), ..reply(b"c", 4_000) };
    assert_eq!(names.record(uncached, at(4_000)), Duration::ZERO);
}

#[test]
fn rename_keeps_a_long_lifetime_and_limits_a_concurrent_lookup() {
    let mut names = Names::new(CAPACITY);
    look_up_long(&mut names, b"a", 0);
    names.renamed((DIR, b"a"), (OTHER, b"b"), false, at(20));
    let concurrent = Reply { long: Some(HOUR), ..reply(b"a", 10) };
    assert_eq!(names.record(concurrent, at(30)), SHORT_LIFETIME);
    names.sweep(at(60_000), |_| true);
    names.all_revoked(at(60_000));
    assert_eq!(cached(&names, OTHER), [b"b"]);
}

#[test]
fn long_records_are_limited_and_end_with_their_inodes() {
    let mut names = Names::new(CAPACITY);
    let lifetimes = (0..1000_u32).map(|number| look_up_long(&mut names, &number.to_be_bytes(), 0));
    assert_eq!(lifetimes.filter(|lifetime| *lifetime == HOUR).count(), 372);
    names.sweep(at(10_000), |_| true);
    assert_eq!(names.records, 372);
    names.sweep(at(10_000) + VISIT_INTERVAL, |_| false);
    assert_eq!(names.memory(), 0);
}

#[test]
fn compared_names_lose_their_long_lifetimes() {
    let mut names = Names::new(CAPACITY);
    for (name, millis) in [(b"a", 0), (b"b", 0), (b"c", 9_000)] {
        look_up_long(&mut names, name, millis);
    }
    let due = verify(&mut names, 10_000);
    assert_eq!(due.len(), 2, "the kernel may not have applied the reply for `c` yet");
    look_up_long(&mut names, b"b", 13_000);
    names.expired(DIR, &due, at(13_000));
    names.sweep(at(16_000), |_| true);
    names.revoked(DIR, at(16_000));
    assert_eq!(cached(&names, DIR), [b"b", b"c"]);
}
