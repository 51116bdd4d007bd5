//! A job binary for benchmarks (`cargo xtask bench jobs grep`). `read` reads its input as fast as the
//! file system library delivers it, and `grep` is the built-in job. Both run on workers in this
//! process, so the difference is the cost of the search.
//!
//! ```text
//! scan run --job read --reduces 0 MOUNT/records MOUNT/out         files of whole megabytes
//! scan run --job grep --arg STRING --reduces 0 MOUNT/records MOUNT/out
//! ```

use std::process::ExitCode;

use plumeria_cli::{
    JobRegistry,
    mapreduce::{Emitter, Error, Fixed, IdentityReducer, Job, Mapper, Raw, Record},
};

/// Counts megabytes.
#[derive(Clone)]
struct Read;

impl Mapper for Read {
    type Input = Fixed<1_000_000>;
    type Key = Raw;
    type Value = ();

    fn map(
        &mut self,
        _: &Record<'_, Fixed<1_000_000>>,
        out: &mut Emitter<'_, Raw, ()>,
    ) -> Result<(), Error> {
        out.count("read", "megabytes", 1);
        Ok(())
    }
}

fn read(_: &[String]) -> Result<Job, Error> {
    Ok(Job::builder(Read, IdentityReducer::default()).into())
}

fn main() -> ExitCode {
    plumeria_cli::main(JobRegistry::builtin().with("read", read))
}
