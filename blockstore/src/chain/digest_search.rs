//! Finds the chunks in which a chain's members differ, by descending their trees of digests. The
//! caller fetches the digests.

use std::collections::BTreeMap;

use crate::store::{DigestLevel, HashRange};

/// The digests that each member must send next.
pub(crate) struct DigestSearch {
    pub(crate) level: DigestLevel,
    pub(crate) ranges: Vec<HashRange>,
}

pub(crate) enum Step {
    Descend(DigestSearch),
    /// The hashes of the chunks that differ, sorted.
    Found(Vec<u64>),
}

impl DigestSearch {
    pub(crate) fn new(group: HashRange) -> Self {
        Self { level: DigestLevel::below(group), ranges: vec![group] }
    }

    /// Compares the digests of all members.
    pub(crate) fn compare(&self, members: &[Vec<(u64, u64)>]) -> Step {
        let differing = differing_nodes(members);
        let Some(children) = self.level.children().filter(|_| !differing.is_empty()) else {
            return Step::Found(differing);
        };
        // Hashes are uniform, so where half of the nodes are empty, the others have few chunks.
        let nodes: u64 = self.ranges.iter().map(|range| self.level.nodes_in(*range)).sum();
        let is_sparse = members.iter().all(|digests| digests.len() as u64 * 2 <= nodes);
        Step::Descend(Self {
            level: if is_sparse { DigestLevel::CHUNKS } else { children },
            ranges: differing.into_iter().map(|hash| self.level.node(hash)).collect(),
        })
    }
}

/// The nodes whose digests are not the same in all of `members`, sorted.
fn differing_nodes(members: &[Vec<(u64, u64)>]) -> Vec<u64> {
    let mut holders = BTreeMap::<(u64, u64), usize>::new();
    for digest in members.iter().flatten() {
        *holders.entry(*digest).or_default() += 1;
    }
    let differing = holders.into_iter().filter(|(_, count)| *count != members.len());
    let mut hashes: Vec<u64> = differing.map(|((hash, _), _)| hash).collect();
    hashes.dedup();
    hashes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, prop_assert_eq, proptest};

    use super::*;
    use crate::ids::{Volume, chunk_hash};

    /// The digests of a member's chunks, by hash.
    type Chunks = BTreeMap<u64, u64>;

    fn chunks(count: u64, group: HashRange) -> Chunks {
        let hash =
            |number| group.first | chunk_hash(Volume(1), number) & (group.last - group.first);
        (0..count).map(|number| (hash(number), number + 1)).collect()
    }

    fn answer(member: &Chunks, search: &DigestSearch) -> Vec<(u64, u64)> {
        let mut nodes = Chunks::new();
        for (hash, digest) in search.ranges.iter().flat_map(|it| member.range(it.first..=it.last)) {
            *nodes.entry(search.level.node(*hash).first).or_default() += digest;
        }
        nodes.into_iter().collect()
    }

    /// Returns the chunks that differ, and the number of digests that the first member sent.
    fn search(group: HashRange, members: &[Chunks]) -> (Vec<u64>, usize) {
        let (mut search, mut sent) = (DigestSearch::new(group), 0);
        loop {
            assert!(search.ranges.iter().all(|range| search.level.divides(*range)));
            let answers: Vec<_> = members.iter().map(|member| answer(member, &search)).collect();
            sent += answers[0].len();
            match search.compare(&answers) {
                Step::Descend(next) => search = next,
                Step::Found(hashes) => return (hashes, sent),
            }
        }
    }

    #[test]
    fn one_change_costs_few_digests_in_a_group_of_any_size() {
        for count in [10, 1000, 100_000] {
            let stored = chunks(count, HashRange::ALL);
            let (mut changed, hash) = (stored.clone(), chunk_hash(Volume(1), 7));
            changed.insert(hash, 0xbad);
            let (found, sent) = search(HashRange::ALL, &[stored, changed]);
            assert_eq!(found, [hash]);
            assert!(sent < 200, "{sent} digests for {count} chunks");
        }
    }

    proptest! {
        #[test]
        fn finds_exactly_the_chunks_that_differ(
            bits in 0..=24_u32, count in 1..600_u64,
            changes in prop::collection::vec((0..3_usize, 0..600_usize, 0..2_u8), 0..20),
        ) {
            let group = HashRange { first: !(u64::MAX >> bits), last: u64::MAX };
            let stored = chunks(count, group);
            let mut members = [stored.clone(), stored.clone(), stored.clone()];
            for (index, (member, number, is_removed)) in changes.into_iter().enumerate() {
                let hash = *stored.keys().nth(number % stored.len()).unwrap();
                match is_removed {
                    0 => members[member].insert(hash, 1 << (30 + index)),
                    _ => members[member].remove(&hash),
                };
            }
            let differs = |hash: &u64| members.iter().any(|it| it.get(hash) != members[0].get(hash));
            let expected: Vec<u64> = stored.keys().copied().filter(differs).collect();
            prop_assert_eq!(search(group, &members).0, expected);
        }
    }
}
