//! The `main` function of a user's job binary. Such a binary is both the client and the worker for
//! its jobs, as `plumeria` is for the built-in jobs.

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use client::failure::{Failure, Outcome};
use console::{
    args::{GlobalFlags, Role},
    output::Output,
};
use mapreduce::JobRegistry;
use world::World;

use crate::{
    options::JobOptions,
    run::{NativeJob, run_custom},
    worker,
};

/// Runs the MapReduce jobs that are compiled into this program.
#[derive(Parser, Debug)]
#[command(disable_help_subcommand = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    global: GlobalFlags,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run a job on files inside a mount or, with --local, on local files.
    Run(Box<Run>),
    /// Run a worker that executes this program's jobs for `run --remote`.
    Worker(Role),
}

#[derive(Args, Debug)]
struct Run {
    /// Job to run. Required if the program has several.
    #[arg(long)]
    job: Option<String>,
    /// Argument for the job. May be repeated.
    #[arg(long = "arg", value_name = "A", allow_hyphen_values = true)]
    arguments: Vec<String>,
    /// Number of workers to run in this process.
    #[arg(long, value_name = "N", default_value = "2", value_parser = clap::value_parser!(u32).range(1..=1000))]
    workers: u32,
    /// Use the cluster's workers instead. They must run this program.
    #[arg(long, conflicts_with = "local")]
    remote: bool,
    #[command(flatten)]
    native: JobOptions,
}

/// Defines `main` for a job binary. Each entry maps a job name to a function that builds the job
/// from its arguments.
///
/// ```no_run
/// use plumeria_job::mapreduce::{
///     Emitter, Error, IdentityReducer, Job, Mapper, Record, Text, TextLines,
/// };
///
/// /// The lines that begin with a word.
/// #[derive(Clone)]
/// struct Begins(String);
///
/// impl Mapper for Begins {
///     type Input = TextLines;
///     type Key = Text;
///     type Value = ();
///
///     fn map(
///         &mut self,
///         record: &Record<'_, TextLines>,
///         out: &mut Emitter<'_, Text, ()>,
///     ) -> Result<(), Error> {
///         if record.data.starts_with(&self.0) { out.emit(record.data, ()) } else { Ok(()) }
///     }
/// }
///
/// fn begins(arguments: &[String]) -> Result<Job, Error> {
///     Ok(Job::builder(Begins(arguments.concat()), IdentityReducer::default()).into())
/// }
///
/// plumeria_job::main! { "begins" => begins }
/// ```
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
    let words: Vec<_> = std::env::args_os().collect();
    let arguments = match Arguments::try_parse_from(&words) {
        Ok(arguments) => arguments,
        Err(error) => return console::finish_parsing(&error, &words),
    };
    let output = Output::new(arguments.global.json);
    let runtime = tokio::runtime::Builder::new_multi_thread();
    let is_daemon = matches!(arguments.command, Command::Worker(_));
    console::finish(
        console::start(runtime, is_daemon, || dispatch(arguments, programs, output)),
        output,
    )
}

async fn dispatch(arguments: Arguments, programs: JobRegistry, output: Output) -> Outcome {
    let GlobalFlags { timeout, exposure, .. } = arguments.global;
    let world = wire::tls::deferred(&World::real());
    match arguments.command {
        Command::Worker(role) => {
            worker::run(&world, &role.config, programs, exposure.is_some(), timeout).await
        }
        Command::Run(run) => {
            let Run { job, arguments, workers, remote, native } = *run;
            let names: Vec<_> = programs.names().map(str::to_owned).collect();
            let name = match (job, &names[..]) {
                (Some(name), _) => name,
                (None, [only]) => only.clone(),
                (None, names) => {
                    let names = names.join(", ");
                    return Err(Failure::usage(format!(
                        "--job is required; the jobs are: {names}"
                    )));
                }
            };
            let local_workers = (!remote).then_some(workers);
            let native_job = NativeJob { name, arguments, programs, local_workers };
            run_custom(&world, native_job, &native, timeout, output).await
        }
    }
}
