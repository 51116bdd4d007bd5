//! The interface for native jobs: typed keys and values ([`Datum`], [`Key`]), functions
//! ([`Mapper`], [`Reducer`], [`Combiner`], [`Partitioner`]), input and output formats, and the
//! [`Job`] that combines them.
//!
//! The compiler checks the types that each function receives and emits. Workers see only the byte
//! interface in [`raw`].

mod datum;
mod format;
mod functions;
mod job;
pub(crate) mod raw;

pub use datum::{Datum, Delimited, Key, Raw, Text};
pub use format::{Fixed, InputFormat, KeyValueLines, Lines, OutputFormat, TextLines, WholeFile};
pub use functions::{Combiner, Emitter, Mapper, Partitioner, Record, Reducer, Scratch, Values};
pub(crate) use job::Combine;
pub use job::{IdentityReducer, Job, JobBuilder, JobFactory, JobRegistry, SumReducer};
pub use raw::NextValue;
