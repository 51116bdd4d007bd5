//! `plumeria mr streaming`: Hadoop Streaming's command line.

use std::{
    ffi::OsString,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use job::{
    paths::{self, JobPaths},
    report, run,
    submit::{Target, error_kind},
};
use mapreduce::{
    FileToShip, JobRegistry, Options, STREAMING_USAGE, ShippedFile, Submission, Upload,
    pack_directory, streaming_options, upload_path,
};
use world::World;

use super::hdfs::Volume;
use crate::{exit, output::Output};

pub(super) async fn run(
    world: &World,
    arguments: &[OsString],
    timeout: Duration,
    output: Output,
) -> Outcome {
    if arguments.first().is_some_and(|first| first == "-help" || first == "-info") {
        output.line(STREAMING_USAGE);
        return Ok(());
    }
    let result = submit(world, &to_words(arguments), timeout, output).await;
    // `--json` among the streaming options is invisible to the caller, so print the JSON error
    // here.
    if let Err(failure) = &result
        && !output.json
        && arguments.iter().any(|argument| argument == "--json")
    {
        output.or_json(true).json(&exit::json(failure));
    }
    result
}

/// Converts the arguments to the escaped form of job specs, and protects the commas in the names of
/// input files.
pub(super) fn to_words(arguments: &[OsString]) -> Vec<String> {
    let mut is_input = false;
    let convert = |argument: &OsString| {
        let word = fs::path::escape(argument.as_bytes());
        if word.starts_with('-') {
            is_input = word == "-input";
        }
        if is_input { paths::protect_commas(&word) } else { word.into_owned() }
    };
    arguments.iter().map(convert).collect()
}

async fn submit(world: &World, arguments: &[String], timeout: Duration, output: Output) -> Outcome {
    let options = parse(arguments)?;
    if !options.ignored.is_empty() {
        let names = options.ignored.join(", ");
        tracing::warn!("these properties have no effect, but are passed to the programs: {names}");
    }
    let (output, verbose, page) = (output.or_json(options.json), options.verbose, options.page);
    let (target, submission, output_dir) = prepare(world, options)?;
    let name = submission.spec.name.clone();
    let summary = run::run_with_progress(world, target, submission, page, timeout, output).await?;
    if verbose {
        report::counter_lines(&summary).iter().for_each(|line| output.line(line));
    }
    report::print_summary(&summary, &name, &output_dir, output);
    Ok(())
}

pub(super) fn parse(arguments: &[String]) -> Outcome<Options> {
    streaming_options(arguments, &|path| is_readable_file(&paths::to_path(path)))
        .map_err(|error| Failure::from_error(error_kind(&error), error))
}

/// Resolves the job's paths and reads its files. Also returns the local path of the output.
pub(super) fn prepare(world: &World, options: Options) -> Outcome<(Target, Submission, PathBuf)> {
    let volume = Volume {
        cluster: options.cluster.as_deref(),
        name: options.spec.given_volume(),
        output: &options.spec.output,
        is_local: options.local,
    };
    let inputs = options.spec.inputs.iter().map(|input| volume.to_path(input));
    let output_dir = volume.to_path(&options.spec.output)?;
    let cluster = volume.cluster.map(paths::to_path);
    let inputs = inputs.collect::<Outcome<Vec<_>>>()?;
    let paths =
        JobPaths::resolve(&inputs, &output_dir, cluster.as_deref(), volume.name, options.local)?;
    let (mut shipped, mut uploads) = (Vec::new(), Vec::new());
    for file in &options.give {
        let source = paths::from_uri(&volume.to_path(&file.path)?)?;
        let (file, upload) = ship(world, file, &source, &paths)?;
        shipped.push(file);
        uploads.extend(upload);
    }
    let mut spec = options.into_spec(paths.inputs.clone(), paths.output.clone(), shipped);
    paths.apply_to(&mut spec);
    let submission = Submission { spec, uploads, programs: JobRegistry::builtin() };
    Ok((Target::new(paths.client, None), submission, output_dir))
}

fn is_readable_file(path: &Path) -> bool {
    path.is_file() && std::fs::File::open(path).is_ok()
}

/// Prepares the file or directory at `source` for shipping. A local job uses a file in place.
fn ship(
    world: &World,
    FileToShip { name, archive, .. }: &FileToShip,
    source: &Path,
    job: &JobPaths,
) -> Outcome<(ShippedFile, Option<Upload>)> {
    let cannot =
        || format!("cannot read {}, which is to be shipped with the job", source.display());
    let (name, is_dir) = (name.clone(), source.is_dir());
    let bytes = if is_dir {
        pack_directory(world.disk.as_ref(), source).or_fail(Kind::Usage, cannot)?
    } else if job.client.is_some() {
        std::fs::read(source).or_fail(Kind::Usage, cannot)?.into()
    } else {
        let path = paths::escape(&source.canonicalize().or_fail(Kind::Usage, cannot)?);
        return Ok((ShippedFile { path, name, archive: *archive }, None));
    };
    let path = upload_path(&job.output, &name);
    let file = ShippedFile { path, name: name.clone(), archive: *archive || is_dir };
    Ok((file, Some(Upload { name, bytes })))
}
