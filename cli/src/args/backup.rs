//! The arguments of `plumeria backup`.

use std::{num::NonZeroU64, path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use console::args::parse_volume_name;

use super::volume::{ClusterVolume, parse_snapshot_name};

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Create a repository, and its key file if that does not exist.
    ///
    /// Nothing can be restored without the key file. Keep a copy of it away from the cluster and
    /// the repository.
    Init(Repository),
    /// Copy a snapshot of a volume to a repository.
    ///
    /// After the first backup, only what has changed is read and sent. For that, the backup's
    /// snapshot stays until the next one. An interrupted backup is continued. What the repository has
    /// lost, or what `verify` has found damaged, is sent again, and repairs earlier backups too.
    ///
    /// If the volume has lost data, the rest is saved. The command names the files, and exits with 4.
    Create(Create),
    /// List the backups of a repository, in the order in which they were made.
    Ls(List),
    /// Mount a backup read-only. Needs no cluster.
    Mount(Mount),
    /// Recreate a volume from a backup, in any cluster.
    ///
    /// It reads what the volume holds, and writes only the difference, while read replicas keep
    /// serving. A volume that holds a backup accepts only a later one of the same data, unless you
    /// pass --overwrite. The volume cannot be used until the restore has finished. To restore
    /// main of a `plumeria dev` cluster, stop it first.
    Restore(Restore),
    /// List the files in which the last restore of a volume has left zeros.
    Losses(ClusterVolume),
    /// Check that backups are complete, and name the files that are damaged. Exits with 4 if any are.
    Verify(Verify),
    /// Remove old backups, and free the space that no other backup uses.
    ///
    /// A backup stays if any --keep rule keeps it. The rule of a period keeps the newest backup of
    /// each of the latest N periods that have one, in UTC. Only a later, undamaged backup of the
    /// same lineage displaces another. Without a rule, all backups stay.
    Prune(Prune),
    /// Store the metadata of an old repository twice, as a new one does.
    ///
    /// One lost file of the repository then costs only the data in it. After an interruption, run
    /// the command again.
    Upgrade(Upgrade),
}

#[derive(Args, Debug)]
pub(crate) struct Upgrade {
    #[command(flatten)]
    pub(crate) repository: Repository,
    #[command(flatten)]
    pub(crate) rate: Rate,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

#[derive(Args, Debug)]
pub(crate) struct Repository {
    /// A directory, or s3://BUCKET/PREFIX. S3 is configured by AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.
    #[arg(value_name = "REPO")]
    pub(crate) repository: PathBuf,
    /// The file with the repository's key. It may be a pipe.
    #[arg(long, value_name = "FILE", env = "PLUMERIA_BACKUP_KEY_FILE")]
    pub(crate) key_file: PathBuf,
    /// Without keys for S3, get credentials from the cloud's metadata service.
    #[arg(long)]
    pub(crate) instance_credentials: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Rate {
    /// Limit the data that is sent to the repository or read from it, such as 50MB/s.
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub(crate) rate: Option<NonZeroU64>,
}

#[derive(Args, Debug)]
pub(crate) struct Wait {
    /// How long to wait for a backup or prune that has the repository's lock.
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration, default_value = "30s")]
    pub(crate) wait: Duration,
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    #[command(flatten)]
    pub(crate) target: ClusterVolume,
    #[command(flatten)]
    pub(crate) repository: Repository,
    /// Back up this snapshot, instead of taking one.
    #[arg(long, value_name = "NAME", value_parser = parse_snapshot_name)]
    pub(crate) snapshot: Option<String>,
    /// Send everything again, and use nothing of the earlier backups.
    #[arg(long)]
    pub(crate) full: bool,
    /// From now on, count the cluster as degraded if the last backup of this volume in this
    /// repository is older than this. 0s ends that.
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration)]
    pub(crate) max_age: Option<Duration>,
    #[command(flatten)]
    pub(crate) rate: Rate,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

#[derive(Args, Debug)]
pub(crate) struct List {
    #[command(flatten)]
    pub(crate) repository: Repository,
    /// List only the backups of this volume.
    #[arg(long, value_name = "NAME", value_parser = parse_volume_name)]
    pub(crate) volume: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Mount {
    #[command(flatten)]
    pub(crate) repository: Repository,
    /// Directory to mount on.
    pub(crate) mountpoint: PathBuf,
    /// The backup, by its ID or the start of it [default: the newest of a file system].
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Mount the newest backup of this volume.
    #[arg(long, value_name = "NAME", value_parser = parse_volume_name, conflicts_with = "backup")]
    pub(crate) volume: Option<String>,
    /// Run in the background and return once the mount is ready. Unmount with `plumeria umount
    /// MOUNTPOINT`.
    #[arg(long)]
    pub(crate) detach: bool,
    /// Mount options, such as subdir=PATH; `plumeria mount --help` lists them.
    #[arg(short = 'o', value_name = "OPTS", value_delimiter = ',')]
    pub(crate) options: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) repository: Repository,
    /// A node or data directory, a client configuration file, or a path inside a mount.
    pub(crate) cluster: PathBuf,
    /// The volume to write. It is created if it does not exist.
    #[arg(long, value_name = "NAME", value_parser = parse_volume_name)]
    pub(crate) volume: String,
    /// The backup, by its ID or the start of it [default: the newest].
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Restore the newest backup of this volume [default: the only volume in the repository, or else
    /// the one that --volume names].
    #[arg(long, value_name = "NAME", value_parser = parse_volume_name, conflicts_with = "backup")]
    pub(crate) source_volume: Option<String>,
    /// Replace a volume that has other content. A snapshot keeps that content.
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Write zeros where the backup is damaged, list what is affected, and exit with 4.
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
    /// Do not read what the last restore has written. Faster, but blocks that have rotted since stay
    /// unreadable.
    #[arg(long, conflicts_with = "overwrite")]
    pub(crate) quick: bool,
    /// From now on, count the cluster as degraded if the backup that this volume holds is older than
    /// this. 0s ends that.
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration)]
    pub(crate) max_age: Option<Duration>,
    #[command(flatten)]
    pub(crate) rate: Rate,
}

#[derive(Args, Debug)]
pub(crate) struct Verify {
    #[command(flatten)]
    pub(crate) repository: Repository,
    /// Check only this backup, by its ID or the start of it.
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Also read and authenticate all data.
    #[arg(long)]
    pub(crate) data: bool,
    /// Also read the next share of the data, so that regular runs read all of it in this time.
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration)]
    #[arg(conflicts_with_all = ["data", "backup"])]
    pub(crate) data_every: Option<Duration>,
    /// Also check the file system in the newest backup of each volume, as `plumeria fsck` does.
    #[arg(long)]
    pub(crate) fsck: bool,
    /// Record the result in this cluster, for `plumeria health`.
    #[arg(long, value_name = "CLUSTER", conflicts_with = "backup")]
    pub(crate) report: Option<PathBuf>,
    /// The volume for which --report records the result [default: main].
    #[arg(long, value_name = "NAME", value_parser = parse_volume_name, requires = "report")]
    pub(crate) volume: Option<String>,
    #[command(flatten)]
    pub(crate) rate: Rate,
}

#[derive(Args, Debug)]
pub(crate) struct Prune {
    #[command(flatten)]
    pub(crate) repository: Repository,
    /// Keep the N newest backups.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) keep_last: Option<u32>,
    /// Keep one backup for each of N hours.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) keep_hourly: Option<u32>,
    /// Keep one backup for each of N days.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) keep_daily: Option<u32>,
    /// Keep one backup for each of N weeks. A week starts on Monday.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) keep_weekly: Option<u32>,
    /// Keep one backup for each of N months.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) keep_monthly: Option<u32>,
    /// Keep one backup for each of N years.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) keep_yearly: Option<u32>,
    /// Apply the rules only to the backups of this volume.
    #[arg(long, value_name = "NAME", value_parser = parse_volume_name)]
    pub(crate) volume: Option<String>,
    /// Remove this backup, whatever the rules say. May be repeated.
    #[arg(long, value_name = "ID")]
    pub(crate) remove: Vec<String>,
    /// Also free what interrupted backups have sent. They then start again.
    #[arg(long)]
    pub(crate) unfinished: bool,
    /// Show what would be removed, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Record the result in this cluster, for `plumeria health`: for --volume, or else for main.
    #[arg(long, value_name = "CLUSTER", conflicts_with = "dry_run")]
    pub(crate) report: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) rate: Rate,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

fn parse_rate(text: &str) -> Result<NonZeroU64, String> {
    let rate = NonZeroU64::new(client::units::parse_rate(text)?);
    rate.filter(|rate| rate.get() >= 1000).ok_or_else(|| "must be at least 1kB/s".to_owned())
}

fn parse_count(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| *count > 0);
    count.ok_or_else(|| "must be a number from 1; --remove removes a backup in any case".to_owned())
}
