//! `plumeria mr streaming`: Hadoop Streaming's command line.

use std::{path::PathBuf, time::Duration};

use mapreduce::{Programs, Shipped, Submission, streaming_options, upload_path};
use world::World;

use super::{
    kind,
    paths::Places,
    run::{self, Target, With},
    report,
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
    let done = submit(world, arguments, timeout, output).await;
    // Here it is one of Hadoop's options: whoever tells of failures does not know of it.
    if let Err(failure) = &done
        && !output.json
        && arguments.iter().any(|argument| argument == "--json")
    {
        output.or_json(true).json(&failure.json());
    }
    done
}

async fn submit(world: &World, arguments: &[String], timeout: Duration, output: Output) -> Outcome {
    let options = streaming_options(arguments)
        .map_err(|error| Failure { kind: kind(&error), error: error.into() })?;
    if !options.ignored.is_empty() {
        let names = options.ignored.join(", ");
        tracing::warn!("these properties change nothing here, but programs see them: {names}");
    }
    let output = output.or_json(options.json);
    let inputs: Vec<_> = options.spec.inputs.iter().map(PathBuf::from).collect();
    let to = PathBuf::from(&options.spec.output);
    let places = Places::of(&inputs, &to, options.local)?;
    let mut shipped = Vec::new();
    let mut uploads = Vec::new();
    for give in &options.give {
        let path = if options.local {
            let path = std::fs::canonicalize(&give.path);
            let path = path.or_fail(Kind::Usage, || {
                format!("cannot read {}, which is given along", give.path)
            })?;
            path.display().to_string()
        } else {
            uploads.push(run::upload(&give.path, &give.name)?);
            upload_path(&places.output, &give.name)
        };
        shipped.push(Shipped { path, name: give.name.clone(), archive: give.archive });
    }
    let named = options.cluster.clone();
    let target = if options.local {
        Target::Here(run::WORKERS)
    } else {
        Target::Cluster { cluster: named.map(Into::into).or(places.source), crew: None }
    };
    let (verbose, page) = (options.verbose, options.page);
    let mut spec = options.with(places.inputs, places.output, shipped);
    spec.mountpoint = places.mountpoint;
    let name = spec.name.clone();
    let submission = Submission { spec, uploads, programs: Programs::shipped() };
    let with = With { page, timeout, output };
    let summary = run::submit(world, target, submission, with).await?;
    report::counters(&summary, output);
    report::tell(&summary, &name, &to, output);
    if verbose {
        output.line(&format!("{} attempts failed and were made again", summary.failures));
    }
    Ok(())
}
