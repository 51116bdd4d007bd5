//! Runs Hadoop Streaming programs as the mappers, combiners and reducers of an attempt.

mod aggregate;
mod combine;
mod debug;
pub(crate) mod environment;
pub(crate) mod map;
mod pipe;
mod process;
pub(crate) mod reduce;
mod unpack;
mod workdir;
