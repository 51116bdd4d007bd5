//! Data structures of the shuffle. A map buffers records, sorts them by partition and key, spills
//! them to runs on the local disk, and merges the runs into one indexed output. Reduces fetch their
//! partitions and merge them again.

pub(crate) mod buffer;
pub(crate) mod count_table;
pub(crate) mod fields;
pub(crate) mod merge;
pub(crate) mod order;
pub(crate) mod run;
pub(crate) mod sorted;
