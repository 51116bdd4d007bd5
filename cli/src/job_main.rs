//! The `main` function of a job binary that depends on this crate.

use std::process::ExitCode;

use mapreduce::JobRegistry;

/// Defines `main` for a job binary, as [`job::main!`] does. A binary that uses that macro instead
/// builds without RocksDB and FUSE.
#[macro_export]
macro_rules! main {
    ($($name:literal => $make:expr),+ $(,)?) => {
        fn main() -> ::std::process::ExitCode {
            let programs = $crate::JobRegistry::default();
            $(let programs = programs.with($name, $make);)+
            $crate::main(programs)
        }
    };
}

/// Parses the command line and runs one of `programs`. Called by [`main!`](crate::main!).
pub fn main(programs: JobRegistry) -> ExitCode {
    job::main(programs)
}
