//! Pins the encodings of the mutations that are not writes or discards.

use super::*;

const VOLUME: Volume = Volume(7);

/// A write of one sector that starts with `start`.
fn sector(volume: u64, offset: u64, start: &[u8], durable: bool) -> Change {
    let mut body = start.to_vec();
    body.resize(512, 0);
    let sums = page_sums(offset, &body);
    Change::Write(Write {
        volume: Volume(volume),
        offset,
        durable,
        condition: None,
        sums,
        body: body.into(),
    })
}

fn discard(volume: u64) -> Discard {
    Discard { volume: Volume(volume), offset: 0, length: 0xffff_ffff_ffff_f000 }
}

fn assert_encoding(mutation: &Mutation, change: Change) {
    assert_eq!(*encode_mutation(mutation), change);
    assert_eq!(decode_mutation(change), *mutation);
}

#[test]
fn barrier_keeps_its_encoding() {
    let barrier = |chunk| Mutation::Barrier(Barrier { volume: VOLUME, revision: 9, chunk });
    assert_encoding(&barrier(None), Change::Discard(discard(0xe9c3_0007_0000_0009)));
    assert_encoding(&barrier(Some(2)), sector(0xe9c3_0007_0000_0009, 2 * CHUNK, &[], true));
}

#[test]
fn purge_keeps_its_encoding() {
    let blocks = [0, 2, 9].map(|block| 2 * CHUNK_BLOCKS + block).to_vec();
    let purge = Purge { volume: VOLUME, epoch: 3, chunk: 2, blocks, durable: false };
    let change = sector(0xe9c4_0007_0000_0003, 2 * CHUNK, &[0b101, 0b10], false);
    assert_encoding(&Mutation::Purge(purge), change);
}

#[test]
fn discard_of_all_volumes_keeps_its_encoding() {
    assert_eq!(DISCARD_ALL_VOLUMES, discard(0xe9c5_0000_0000_0000));
}

#[test]
fn invalid_operation_is_not_decoded() {
    let Change::Write(purge) = sector(0xe9c4_0007_0000_0003, 0, &[1], true) else {
        panic!("a write")
    };
    let garbled = Change::Write(Write { sums: vec![!purge.sums[0]], ..purge });
    for change in [garbled, Change::Discard(discard(0xe9c4_0007_0000_0003))] {
        assert_eq!(decode_mutation(change.clone()), Mutation::Data(change));
    }
}
