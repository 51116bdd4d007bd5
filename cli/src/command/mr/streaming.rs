//! `plumeria mr streaming`: Hadoop Streaming's command line.

use std::{path::PathBuf, time::Duration};

use mapreduce::{JobRegistry, ShippedFile, Submission, streaming_options, upload_path};
use world::World;

use super::{
    kind,
    paths::JobPaths,
    report,
    run::{self, Monitoring, Target},
};
use crate::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    output::Output,
};

pub(super) async fn run(
    world: &World,
    arguments: &[String],
    timeout: Duration,
    output: Output,
) -> Outcome {
    let result = submit(world, arguments, timeout, output).await;
    // `--json` among the streaming options is invisible to the caller, so print the JSON error
    // here.
    if let Err(failure) = &result
        && !output.json
        && arguments.iter().any(|argument| argument == "--json")
    {
        output.or_json(true).json(&failure.json());
    }
    result
}

async fn submit(world: &World, arguments: &[String], timeout: Duration, output: Output) -> Outcome {
    let options = streaming_options(arguments)
        .map_err(|error| Failure { kind: kind(&error), error: error.into() })?;
    if !options.ignored.is_empty() {
        let names = options.ignored.join(", ");
        tracing::warn!("these properties have no effect, but are passed to the programs: {names}");
    }
    let output = output.or_json(options.json);
    let inputs: Vec<_> = options.spec.inputs.iter().map(PathBuf::from).collect();
    let output_dir = PathBuf::from(&options.spec.output);
    let paths = JobPaths::resolve(&inputs, &output_dir, options.local)?;
    let mut shipped = Vec::new();
    let mut uploads = Vec::new();
    for file in &options.give {
        let path = if options.local {
            let path = std::fs::canonicalize(&file.path);
            let path = path.or_fail(Kind::Usage, || {
                format!("cannot read {}, which is to be shipped with the job", file.path)
            })?;
            path.display().to_string()
        } else {
            uploads.push(run::upload(&file.path, &file.name)?);
            upload_path(&paths.output, &file.name)
        };
        shipped.push(ShippedFile { path, name: file.name.clone(), archive: file.archive });
    }
    let cluster = options.cluster.clone();
    let target = if options.local {
        Target::Local(run::DEFAULT_LOCAL_WORKERS)
    } else {
        Target::Cluster { cluster: cluster.map(Into::into).or(paths.source), local_workers: None }
    };
    let (verbose, page) = (options.verbose, options.page);
    let mut spec = options.into_spec(paths.inputs, paths.output, shipped);
    spec.mountpoint = paths.mountpoint;
    let name = spec.name.clone();
    let submission = Submission { spec, uploads, programs: JobRegistry::builtin() };
    let monitoring = Monitoring { page, timeout, output };
    let summary = run::submit(world, target, submission, monitoring).await?;
    report::counters(&summary, output);
    report::print_summary(&summary, &name, &output_dir, output);
    if verbose {
        output.line(&format!("{} attempts failed and were retried", summary.failures));
    }
    Ok(())
}
