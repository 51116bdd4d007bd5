//! Tests of the name records and their lifetimes.

use super::*;

const DIR: Ino = Ino(5);
const OTHER: Ino = Ino(6);
const FILE: Target = Target::Inode(Ino(9), Kind::File);

fn at(millis: u64) -> Time {
    Time::ZERO + Duration::from_millis(millis)
}

fn reply(name: &[u8], received: u64) -> Reply<'_> {
    let lease = Duration::from_secs(20);
    Reply { directory: DIR, name, target: FILE, received: at(received), lease }
}

fn look_up(names: &mut Names, name: &[u8], millis: u64) -> Duration {
    names.record(reply(name, millis), at(millis))
}

fn cached(names: &Names, directory: Ino) -> Vec<Vec<u8>> {
    names.snapshot(directory).unwrap().names.into_iter().map(|(name, _)| name.into()).collect()
}

#[test]
fn lifetime_follows_lease_and_local_changes() {
    let mut names = Names::default();
    assert_eq!(look_up(&mut names, b"a", 0), MAX_LIFETIME);
    let short = Reply { lease: Duration::from_secs(1), ..reply(b"a", 0) };
    assert_eq!(names.record(short, at(0)), Duration::from_secs(1));
    names.modified(DIR, at(10));
    assert_eq!(look_up(&mut names, b"a", 11), MIN_LIFETIME);
    assert_eq!(look_up(&mut names, b"a", 1510), Duration::from_millis(1500));
}

#[test]
fn reply_racing_revocation_is_not_cached() {
    let mut names = Names::default();
    names.revoked(DIR, at(10));
    assert!(!names.is_unverified(DIR), "no name was cached");
    assert_eq!(names.record(reply(b"a", 9), at(11)), Duration::ZERO);
    assert_eq!(names.record(reply(b"a", 9), at(60_000)), Duration::ZERO);
    assert_eq!(look_up(&mut names, b"a", 60_000), MAX_LIFETIME);
}

#[test]
fn often_revoked_directory_caches_only_subdirectories() {
    let mut names = Names::default();
    names.revoked(DIR, at(10));
    names.revoked(DIR, at(20));
    assert_eq!(look_up(&mut names, b"file", 30), Duration::ZERO);
    let target = Target::Inode(OTHER, Kind::Directory);
    assert_eq!(names.record(Reply { target, ..reply(b"dir", 30) }, at(30)), MAX_LIFETIME);
    assert_eq!(look_up(&mut names, b"file", 220), MAX_LIFETIME);
}

#[test]
fn revocation_restarts_verification() {
    let mut names = Names::default();
    look_up(&mut names, b"a", 0);
    names.revoked(DIR, at(1));
    assert_eq!(look_up(&mut names, b"b", 2), Duration::ZERO);
    let mut snapshot = names.snapshot(DIR).unwrap();
    snapshot.names.clear();
    names.revoked(DIR, at(3));
    names.verified(DIR, &snapshot, at(4));
    assert_eq!(cached(&names, DIR), [b"a"]);
    let mut snapshot = names.snapshot(DIR).unwrap();
    snapshot.names.clear();
    names.verified(DIR, &snapshot, at(5));
    assert_eq!(look_up(&mut names, b"b", 300), MAX_LIFETIME);
}

#[test]
fn contended_directory_caches_nothing() {
    let mut names = Names::default();
    look_up(&mut names, b"a", 0);
    names.revoked(DIR, at(1));
    let changed = names.snapshot(DIR).unwrap();
    names.verified(DIR, &changed, at(2));
    names.revoked(DIR, at(9_000));
    assert_eq!(look_up(&mut names, b"a", 15_000), Duration::ZERO);
    assert_eq!(look_up(&mut names, b"a", 19_000), MAX_LIFETIME);
}

#[test]
fn records_follow_renames() {
    let mut names = Names::default();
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
    let mut names = Names::default();
    for number in 0..MAX_RECORDS {
        assert_eq!(look_up(&mut names, &number.to_be_bytes(), 0), MAX_LIFETIME);
    }
    assert_eq!(look_up(&mut names, b"file", 0), Duration::ZERO);
    let directory =
        Reply { target: Target::Inode(OTHER, Kind::Directory), ..reply(b"directory", 0) };
    assert_eq!(names.record(directory, at(0)), MAX_LIFETIME);
    assert_eq!(look_up(&mut names, b"file", 6_000), MAX_LIFETIME);
    assert_eq!(names.records, 1);
}
