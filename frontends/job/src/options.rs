//! The arguments of a native job. The doc comments of fields are `--help` text.

use std::{path::PathBuf, time::Duration};

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};
use client::units;
use console::args::parse_volume_name;
use mapreduce::Codec;

/// The paths and flags of a native job.
#[derive(Args, Debug)]
pub struct JobOptions {
    /// Input files, directories and glob patterns inside a mount, as paths or file:// URIs.
    /// Compressed and UTF-16 files are decoded.
    #[arg(required = true)]
    pub(crate) inputs: Vec<PathBuf>,
    /// Output directory in the same cluster. It must not exist.
    pub(crate) output: PathBuf,
    /// Cluster to run on [default: the cluster of the output's mount].
    #[arg(long, env = "PLUMERIA_CLUSTER")]
    pub(crate) cluster: Option<String>,
    /// Volume to run on [default: that of the output's mount]. With --cluster, paths outside any
    /// mount count from the volume's root.
    #[arg(long, value_name = "NAME", value_parser = parse_volume_name, conflicts_with = "local")]
    pub(crate) volume: Option<String>,
    /// Number of reduce tasks, each with one output file [default: 4; for grep 0, which keeps the
    /// input order].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub(crate) reduces: Option<u32>,
    /// Also read files whose names start with a dot, and bookkeeping files such as _SUCCESS.
    #[arg(long)]
    pub(crate) all_files: bool,
    /// Read the bytes of input files as they are: do not decompress, transcode or refuse any file.
    #[arg(long)]
    pub(crate) raw: bool,
    /// Fail the job at once if a record is longer than this, such as 64MiB. A task holds a few
    /// copies of its longest record in memory [default: 1GiB].
    #[arg(long, value_name = "SIZE", value_parser = units::parse_bytes)]
    pub(crate) max_record: Option<u64>,
    /// Compress the output. The parts get the codec's extension, such as part-00000.zst.
    #[arg(long, value_name = "CODEC", value_parser = codec_parser())]
    pub(crate) compress: Option<Codec>,
    /// The same as --compress gzip.
    #[arg(long, conflicts_with = "compress")]
    pub(crate) gzip: bool,
    /// Skip up to N bad records per split. A record is bad after two attempts have failed on it.
    /// Skipped records are reported.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) skip: u32,
    /// Skip up to N bad keys per partition, with all their values. A key is bad after two attempts
    /// have failed on it. Skipped keys are reported.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) skip_groups: u32,
    /// Fail a task attempt that reads, writes and counts nothing for this long. 0s disables the
    /// timeout.
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration, default_value = "10m")]
    pub(crate) task_timeout: Duration,
    /// Serve a status page on this localhost port while the job runs. 0 picks a free port.
    #[arg(long, value_name = "PORT")]
    pub(crate) page: Option<u16>,
    /// The job's share of the workers when several jobs run.
    #[arg(long, value_name = "P", default_value = "normal", value_parser = ["very_high", "high", "normal", "low", "very_low"])]
    pub(crate) priority: String,
    /// Run on local files, without a cluster.
    #[arg(long)]
    pub(crate) local: bool,
}

fn codec_parser() -> impl TypedValueParser<Value = Codec> {
    PossibleValuesParser::new(Codec::ALL.iter().map(|codec| codec.name()))
        .try_map(|name| Codec::from_name(&name).ok_or("unknown codec"))
}
