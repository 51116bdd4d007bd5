//! Runs Hadoop Streaming programs as the mappers, combiners and reducers of an attempt.

mod aggregate;
mod combine;
mod debug;
pub(crate) mod environment;
mod job_dir;
pub(crate) mod map;
mod pipe;
mod process;
pub(crate) mod reduce;
mod script;
mod shipped;
mod side_files;
mod unpack;
mod workdir;
