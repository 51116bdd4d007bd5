//! Journal replay for a dead session, on an in-memory disk: which changes are applied, and that
//! replay can be interrupted anywhere. The tests build the records directly, without a mount.

use blockstore::{Durability, Fence, Offset, PAGE, VirtualDisk, testing::MemoryDisk};
use bytes::Bytes;
use fs::{
    Recovery,
    journal::{Journal, Purpose},
    layout::{
        bitmap::Bitmap,
        geometry::{Extent, ExtentKind, InodeNo, SegmentNo, journal_lock},
        inline::Inline,
        inode::{FileType, Inode},
        record::{Change, Record},
        version::Version,
    },
};
use lockservice::{Grant, Held, Mode, Recoverer, SessionId, Span};
use world::testing::{test_world, virtual_time};

const DEAD: SessionId = SessionId(7);
const SLOT: u32 = 5;
const GRANT: Grant = Grant(10);

fn ino(index: u32) -> InodeNo {
    InodeNo::new(SegmentNo::default(), index).unwrap()
}

fn image(counter: u64, mode: u32) -> Vec<u8> {
    let mut inode = Inode::new(FileType::Regular.mode_bits() | mode, 1, 2);
    inode.version = Version { grant: GRANT.0, counter };
    inode.encode().to_vec()
}

fn change(index: u32, counter: u64, mode: u32) -> Change {
    let no = ino(index);
    Change::whole(no.address(), no.lock(), GRANT, &image(counter, mode))
}

fn held(span: Span, mode: Mode, grant: Grant) -> Held {
    Held { span, mode, grant }
}

/// The locks of the dead session: its journal slot, its inode segment and its space segment.
fn all_held() -> Vec<Held> {
    vec![
        held(Span::one(journal_lock(SLOT)), Mode::Exclusive, Grant(3)),
        held(SegmentNo::default().inode_locks(), Mode::Exclusive, GRANT),
        held(Span::one(SegmentNo::default().space_lock()), Mode::Exclusive, Grant(4)),
    ]
}

/// A disk with a committed journal of these transactions.
async fn dead_journal(records: Vec<Vec<Change>>) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let journal = Journal::start(disk.open(Fence(DEAD.0)), DEAD, SLOT).await.unwrap();
    for changes in records {
        journal.append(&Record { changes, inline: Vec::new() }, Purpose::Operation).unwrap();
    }
    journal.commit(journal.end()).await.unwrap();
    disk
}

async fn recover(disk: &MemoryDisk, held: Vec<Held>) -> bool {
    let recovery = Recovery::new(test_world(), disk.open(Fence(99)));
    recovery.recover(DEAD, held).await.is_ok()
}

/// The permission bits of inode `index`; 0 if there is none.
async fn mode(disk: &MemoryDisk, index: u32) -> u32 {
    let block = disk.open(Fence(1)).read(ino(index).address(), 512).await.unwrap();
    Inode::decode(&block).unwrap().map_or(0, |inode| inode.mode & 0o777)
}

async fn put(disk: &MemoryDisk, at: Offset, bytes: Vec<u8>) {
    disk.open(Fence(1)).write(at, vec![Bytes::from(bytes)], Durability::Now).await.unwrap();
}

#[virtual_time]
#[test]
async fn held_changes_are_replayed_in_order() {
    let disk = dead_journal(vec![
        vec![change(2, 1, 0o1), change(3, 2, 0o2), change(900, 3, 0o4)],
        vec![change(2, 4, 0o5)],
    ])
    .await;
    assert!(recover(&disk, all_held()).await);
    disk.crash_to_flushed();
    let modes = [mode(&disk, 2).await, mode(&disk, 3).await, mode(&disk, 900).await];
    assert_eq!(modes, [0o5, 0o2, 0o4]);
}

#[virtual_time]
#[test]
async fn each_change_needs_its_lock_and_grant() {
    let disk =
        dead_journal(vec![vec![change(2, 1, 0o1), change(3, 2, 0o2), change(4, 3, 0o4)]]).await;
    let (two, three, four) = (ino(2).lock(), ino(3).lock(), ino(4).lock());
    let held = vec![
        held(Span::one(journal_lock(SLOT)), Mode::Exclusive, Grant(3)),
        held(Span::one(two), Mode::Exclusive, GRANT),
        // The lock was released and reacquired, so the earlier change was already checkpointed.
        held(Span::one(three), Mode::Exclusive, Grant(GRANT.0 + 1)),
        held(Span::one(four), Mode::Shared, GRANT),
    ];
    assert!(recover(&disk, held).await);
    assert_eq!([mode(&disk, 2).await, mode(&disk, 3).await, mode(&disk, 4).await], [1, 0, 0]);
}

#[virtual_time]
#[test]
async fn replay_keeps_newer_blocks() {
    let disk = dead_journal(vec![vec![change(2, 5, 0o1), change(3, 6, 0o2)]]).await;
    put(&disk, ino(2).address(), image(9, 0o7)).await;
    put(&disk, ino(3).address(), image(4, 0o7)).await;
    assert!(recover(&disk, all_held()).await);
    assert_eq!([mode(&disk, 2).await, mode(&disk, 3).await], [0o7, 0o2]);
}

#[virtual_time]
#[test]
async fn replay_flushes_before_clearing_journal() {
    // Use two pages: the fence flushes the page that the dead session wrote, which would also cover
    // an inode in the same page.
    let disk = dead_journal(vec![vec![change(2, 5, 0o1), change(900, 6, 0o2)]]).await;
    // Simulate an earlier recovery that crashed midway, and a checkpoint that the dead session had
    // just started.
    let write = |session, index, bytes: Vec<u8>| {
        let disk = disk.open(Fence(session));
        async move {
            disk.write(ino(index).address(), vec![bytes.into()], Durability::Later).await.unwrap();
        }
    };
    write(DEAD.0, 2, image(5, 0o1)).await;
    write(98, 900, image(6, 0o2)).await;
    assert!(recover(&disk, all_held()).await);
    disk.crash_to_flushed();
    assert_eq!([mode(&disk, 2).await, mode(&disk, 900).await], [0o1, 0o2]);
}

#[virtual_time]
#[test]
async fn inline_data_obeys_grants_and_cancels() {
    let page =
        |slot| Extent::new(ExtentKind::Data, 0, SegmentNo::default(), slot).unwrap().address();
    let bytes = |slot, grant, bytes: &'static [u8]| Inline::Bytes {
        at: page(slot),
        lock: ino(2).lock(),
        grant,
        bytes: Bytes::from_static(bytes),
    };
    let disk = MemoryDisk::new();
    let journal = Journal::start(disk.open(Fence(DEAD.0)), DEAD, SLOT).await.unwrap();
    for inline in [
        vec![bytes(1, GRANT, b"first"), bytes(2, GRANT, b"old"), bytes(3, Grant(9), b"flushed")],
        vec![bytes(1, GRANT, b"last"), Inline::Cancel(page(2))],
        vec![bytes(4, GRANT, b"")],
    ] {
        journal.append(&Record { inline, ..Record::default() }, Purpose::Operation).unwrap();
    }
    journal.commit(journal.end()).await.unwrap();
    for slot in 1..5 {
        put(&disk, page(slot), vec![b'x'; PAGE as usize]).await;
    }
    assert!(recover(&disk, all_held()).await);
    disk.crash_to_flushed();
    let mut found = Vec::new();
    for slot in 1..5 {
        let page = disk.open(Fence(1)).read(page(slot), PAGE).await.unwrap();
        let end = page.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        found.push(String::from_utf8(page[..end.min(8)].to_vec()).unwrap());
    }
    assert_eq!(found, ["last", "xxxxxxxx", "xxxxxxxx", ""]);
}

#[virtual_time]
#[test]
async fn session_without_journal_is_fenced() {
    let disk = MemoryDisk::new();
    assert!(recover(&disk, Vec::new()).await);
    let dead = disk.open(Fence(DEAD.0));
    let write = dead.write(Offset(0), vec![vec![0; 512].into()], Durability::Now);
    assert!(write.await.is_err());
}

#[virtual_time]
#[test]
async fn other_sessions_journal_is_ignored() {
    let disk = dead_journal(vec![vec![change(2, 1, 0o1)]]).await;
    let recovery = Recovery::new(test_world(), disk.open(Fence(99)));
    recovery.recover(SessionId(8), all_held()).await.unwrap();
    assert_eq!(mode(&disk, 2).await, 0);
}

#[virtual_time]
#[test]
async fn space_segments_are_marked_dirty() {
    let disk = dead_journal(Vec::new()).await;
    let head = SegmentNo::default().space_head();
    let mut map = Bitmap::blank();
    map.put(77, true);
    put(&disk, head, map.bytes().to_vec()).await;
    assert!(recover(&disk, all_held()).await);
    map.set_dirty(true);
    let page = disk.open(Fence(1)).read(head, PAGE).await.unwrap();
    assert_eq!(Bitmap::decode(&page).unwrap(), map);
}

#[virtual_time]
#[test]
async fn interrupted_recovery_is_idempotent() {
    for requests in 0.. {
        let changes = (2..40).map(|i| change(i * 40, u64::from(i), 0o6)).collect();
        let disk = dead_journal(vec![changes]).await;
        disk.break_after(requests);
        let done = recover(&disk, all_held()).await;
        disk.crash(requests);
        assert!(recover(&disk, all_held()).await);
        // Change a recovered inode. A late second recovery must not undo the change.
        put(&disk, ino(80).address(), image(99, 0o3)).await;
        assert!(recover(&disk, all_held()).await);
        assert_eq!(mode(&disk, 80).await, 0o3);
        for i in 3..40 {
            assert_eq!(
                mode(&disk, i * 40).await,
                0o6,
                "inode {}, interrupted after {requests} requests",
                i * 40
            );
        }
        if done {
            assert!(requests > 3);
            return;
        }
    }
}

#[virtual_time]
#[test]
async fn journals_are_replayed_concurrently() {
    let disk = MemoryDisk::new();
    let mut recoveries = Vec::new();
    for i in 0..20_u32 {
        let session = SessionId(100 + u64::from(i));
        let journal = Journal::start(disk.open(Fence(session.0)), session, i).await.unwrap();
        journal
            .append(
                &Record { changes: vec![change(2 + i, 1, 0o6)], inline: Vec::new() },
                Purpose::Operation,
            )
            .unwrap();
        journal.commit(journal.end()).await.unwrap();
        let recovery = Recovery::new(test_world(), disk.open(Fence(99)));
        let held = vec![
            held(Span::one(journal_lock(i)), Mode::Exclusive, Grant(3)),
            held(Span::one(ino(2 + i).lock()), Mode::Exclusive, GRANT),
        ];
        recoveries.push(async move { recovery.recover(session, held).await });
    }
    let results = futures_util::future::join_all(recoveries).await;
    assert!(results.iter().all(Result::is_ok));
    for i in 0..20 {
        assert_eq!(mode(&disk, 2 + i).await, 0o6);
    }
}
