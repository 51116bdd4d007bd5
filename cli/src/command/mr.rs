//! `plumeria mr`: runs MapReduce jobs on a cluster or on local files, and shows their progress.

mod builtin;
pub(crate) mod hadoop;
mod hdfs;
mod jobs;
mod streaming;

use std::time::Duration;

use client::failure::{Kind, OrFail as _, Outcome};
use world::World;

use crate::{args::Mr, output::Output};

pub(crate) async fn run(world: &World, command: &Mr, timeout: Duration, output: Output) -> Outcome {
    match command {
        Mr::Run(job) => builtin::run(world, job, timeout, output).await,
        Mr::Streaming(arguments) => {
            streaming::run(world, &arguments.arguments, timeout, output).await
        }
        others => {
            let query =
                world.until(world.clock.now() + timeout, jobs::run(world, others, timeout, output));
            query.await.or_fail(Kind::Unreachable, || "the workers did not answer".into())?
        }
    }
}
