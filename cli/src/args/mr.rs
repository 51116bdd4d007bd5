//! The arguments of `plumeria mr`.

use clap::{Args, Subcommand};
use job::options::JobOptions;

use super::Cluster;

#[derive(Subcommand, Debug)]
pub(crate) enum Mr {
    /// Run a built-in job.
    #[command(subcommand)]
    Run(Job),
    /// Run a Hadoop Streaming job, whose mapper and reducer are programs that read and write lines.
    #[command(after_help = mapreduce::STREAMING_USAGE)]
    Streaming(Streaming),
    /// List running jobs.
    Ls(Cluster),
    /// List recently finished jobs.
    History(Cluster),
    /// Show a job's progress, running tasks, failures and counters.
    Status(JobName),
    /// Kill a job and delete its output.
    Kill(JobName),
    /// Show the standard error output of a job's programs.
    Logs(JobName),
}

#[derive(Subcommand, Debug)]
pub(crate) enum Hadoop {
    /// Write a directory for HADOOP_HOME, whose `hadoop` command runs streaming jobs on a cluster.
    Setup {
        /// The directory inside a mount from which hdfs: paths count.
        root: std::path::PathBuf,
        /// The directory to write. It is created if it does not exist.
        home: std::path::PathBuf,
    },
    /// Act as the `hadoop` command. Run by the script that `setup` writes.
    #[command(hide = true)]
    Run {
        root: std::path::PathBuf,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<std::ffi::OsString>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct JobName {
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: String,
    /// Job ID from `plumeria mr ls`, or a prefix of it.
    pub(crate) job: String,
}

#[derive(Args, Debug)]
pub(crate) struct Streaming {
    /// Hadoop Streaming options, each with a single dash.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    pub(crate) arguments: Vec<std::ffi::OsString>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Job {
    /// Count the words (sequences of non-whitespace bytes) in files and directories.
    Wordcount(JobOptions),
    /// Find the lines that contain a string.
    Grep {
        /// String to search for. Matched literally, not as a regular expression.
        pattern: String,
        #[command(flatten)]
        native: JobOptions,
    },
    /// Build an inverted index: for each word, the files that contain it.
    Index(JobOptions),
    /// Sort records. The output parts, concatenated by name, are totally ordered.
    Sort {
        /// Read fixed-size records of this size, such as 100 or 4KiB, instead of lines.
        #[arg(long, value_name = "N", value_parser = super::size::parse_record_bytes)]
        record_bytes: Option<u64>,
        /// Sort by the first N bytes of each record instead of the whole record.
        #[arg(long, value_name = "N", value_parser = super::size::parse_record_bytes)]
        key_bytes: Option<u64>,
        #[command(flatten)]
        native: JobOptions,
    },
    /// Count the requests for each URL in logs in the Common Log Format.
    Urls(JobOptions),
    /// Build a reverse link graph: for each link target in HTML files, the files that link to it.
    Links(JobOptions),
    /// List the most frequent words of each host. Each input line is a URL, a tab, and text.
    Vectors {
        /// Number of words to list for each host.
        #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u32).range(1..))]
        terms: u32,
        #[command(flatten)]
        native: JobOptions,
    },
}
