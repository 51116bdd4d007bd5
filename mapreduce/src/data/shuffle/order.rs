//! Key ordering and partitioning.

use std::{cmp::Ordering, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{count_table, fields::Fields};
use crate::error::Error;

/// The order of keys within a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Lexicographic byte order.
    #[default]
    Bytes,
    /// Order by key fields.
    Fields(Fields),
}

impl Order {
    pub(crate) fn compare(&self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::Bytes => one.cmp(other),
            Self::Fields(fields) => fields.compare(one, other),
        }
    }

    /// A number whose order never contradicts the key order. The prefix decides most comparisons.
    pub(crate) fn prefix(&self, key: &[u8]) -> u64 {
        match self {
            Self::Bytes => count_table::prefix(key),
            Self::Fields(_) => 0,
        }
    }
}

/// Chooses partitions.
pub(crate) trait Partition: Send + Sync {
    /// The partition of a key, below `partitions` (at least one).
    fn of(&self, key: &[u8], partitions: u32) -> Result<u32, Error>;

    /// Like [`Self::of`], for a key whose hash is already known.
    fn of_hashed(&self, key: &[u8], hash: u64, partitions: u32) -> Result<u32, Error> {
        let _ = hash;
        self.of(key, partitions)
    }
}

impl Partition for Partitioner {
    fn of(&self, key: &[u8], partitions: u32) -> Result<u32, Error> {
        Ok(self.choose(key, partitions))
    }

    fn of_hashed(&self, key: &[u8], hash: u64, partitions: u32) -> Result<u32, Error> {
        match self {
            Self::Hash => Ok(count_table::partition(hash, partitions)),
            other => other.of(key, partitions),
        }
    }
}

/// The key order and partitioner that a worker uses for a job's shuffle.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) order: Order,
    pub(crate) partition: Arc<dyn Partition>,
}

/// The partitioning schemes that a job spec can select.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Partitioner {
    /// By the crate's own key hash.
    #[default]
    Hash,
    /// By Hadoop's hash of a `Text` key, which gives the same partitions as Hadoop.
    Hadoop,
    /// By Hadoop's hash of key fields (`KeyFieldBasedPartitioner`).
    Fields(Fields),
    /// By key range, for totally ordered output. Holds the sorted first keys of the second and
    /// later partitions.
    Ranges(Vec<Vec<u8>>),
}

impl Partitioner {
    /// The partition of a key, below `partitions` (at least one).
    pub(crate) fn choose(&self, key: &[u8], partitions: u32) -> u32 {
        let modulo = |hash: i32| (hash & i32::MAX) as u32 % partitions;
        match self {
            _ if partitions == 1 => 0,
            Self::Hash => count_table::partition(count_table::hash(key), partitions),
            Self::Hadoop => {
                let next = |hash: i32, byte: &u8| {
                    hash.wrapping_mul(31).wrapping_add(i32::from(*byte as i8))
                };
                modulo(key.iter().fold(1, next))
            }
            Self::Fields(fields) => modulo(fields.hash(key)),
            Self::Ranges(boundaries) => {
                (boundaries.partition_point(|boundary| boundary.as_slice() <= key) as u32)
                    .min(partitions - 1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop, prop_assert, proptest};

    use super::{Order, Partitioner};

    #[test]
    fn hadoop_partitioner_matches_hadoop() {
        // Text("hello").hashCode() in Java: WritableComparator.hashBytes.
        let expected = b"hello".iter().fold(1_i32, |hash, byte| hash * 31 + i32::from(*byte));
        assert_eq!(Partitioner::Hadoop.choose(b"hello", 7), expected as u32 % 7);
        // Java bytes are signed.
        let negative = 31_i32 - 1;
        assert_eq!(Partitioner::Hadoop.choose(&[0xff], 7), negative as u32 % 7);
    }

    #[test]
    fn range_partitions_follow_key_order() {
        let ranges = Partitioner::Ranges(vec![b"f".to_vec(), b"m".to_vec()]);
        let of = |key: &str| ranges.choose(key.as_bytes(), 3);
        assert_eq!([of("a"), of("f"), of("g"), of("m"), of("z")], [0, 1, 1, 2, 2]);
    }

    proptest! {
        #[test]
        fn partitions_and_prefixes_are_valid(
            one in prop::collection::vec(any::<u8>(), 0..20),
            other in prop::collection::vec(any::<u8>(), 0..20),
            partitions in 1_u32..50,
        ) {
            for partitioner in [Partitioner::Hash, Partitioner::Hadoop, Partitioner::Ranges(vec![vec![7]; 60])] {
                prop_assert!(partitioner.choose(&one, partitions) < partitions);
            }
            let (a, b) = (Order::Bytes.prefix(&one), Order::Bytes.prefix(&other));
            prop_assert!(a == b || a.cmp(&b) == Order::Bytes.compare(&one, &other));
        }
    }
}
