//! Parses mount options in the syntax of `mount(8)` and `/etc/fstab`.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    OutagePolicy,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table,
};
use mount::{ExtraOptions, Restriction};
use world::Address;

/// The default of the option `log_slow`.
const SLOW_OPERATION: Duration = Duration::from_secs(1);

/// The default and the range of the option `follow`.
const MAX_LAG: Duration = Duration::from_secs(60);
const MAX_LAG_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(3)..=Duration::from_secs(21_600);

/// The range of the option `keep_deleted`.
const KEEP_DELETED_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);

/// The range of the option `cache`, in bytes.
const CACHE_RANGE: RangeInclusive<u64> = 16 << 20..=64 << 40;

/// The default of the option `disk_cache_size`, in bytes. Its range is that of `cache`.
const DISK_CACHE_BYTES: u64 = 10 << 30;

/// The least value of the option `outage_timeout`.
const MIN_OUTAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// How much longer than its file system the kernel interface lets a request wait.
const REQUEST_MARGIN: Duration = Duration::from_secs(120);
/// Stands for no limit where a duration is added to a time.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The parsed options of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountOptions {
    /// The option `ro`.
    pub read_only: bool,
    /// The option `sync`.
    pub synchronous: bool,
    /// Change the flags of an existing mount.
    pub remount: bool,
    /// Do not warn about a mount point that is not empty.
    pub nonempty: bool,
    /// Users without the node's key may run jobs through the mount.
    pub(crate) jobs: bool,
    /// A pause between changes makes them durable.
    pub(crate) saves_when_idle: bool,
    /// `.snapshots` has the names that Samba needs for Previous Versions.
    pub(crate) previous_versions: bool,
    /// Where to serve `/metrics`, `/livez` and `/readyz`.
    pub http: Option<Address>,
    /// The volume to mount instead of the configuration's.
    pub volume: Option<String>,
    /// The snapshot to mount instead of the volume.
    pub snapshot: Option<String>,
    /// Set for a read replica: the bound on its lag.
    pub follow: Option<Duration>,
    /// How long a read replica keeps an open file readable after its deletion, unless the default.
    pub keep_deleted: Option<Duration>,
    /// The size of the cache in MiB, instead of the configuration's.
    pub cache_mib: Option<u64>,
    /// The local directory that caches snapshots and backups, and the size of that cache.
    pub(crate) disk_cache: Option<PathBuf>,
    pub(crate) disk_cache_bytes: u64,
    /// The directory of the volume to mount instead of its root.
    pub(crate) subdir: Option<String>,
    /// How long calls wait through an outage; `None` with the option `soft`.
    outage_timeout: Option<Duration>,
    /// The features that `nosuid`, `nodev` and `noexec` disable.
    without: Vec<Restriction>,
    extra: ExtraOptions,
}

impl Default for MountOptions {
    fn default() -> Self {
        let extra = ExtraOptions {
            fuseblk: true,
            idmap: true,
            no_atime: true,
            log_slower_than: Some(SLOW_OPERATION),
            ..ExtraOptions::default()
        };
        Self {
            read_only: false,
            synchronous: false,
            remount: false,
            nonempty: false,
            jobs: true,
            saves_when_idle: true,
            previous_versions: false,
            http: None,
            volume: None,
            snapshot: None,
            follow: None,
            keep_deleted: None,
            cache_mib: None,
            disk_cache: None,
            disk_cache_bytes: DISK_CACHE_BYTES,
            subdir: None,
            outage_timeout: Some(OutagePolicy::DEFAULT_TIMEOUT),
            // Root on any machine that may write can make such files.
            without: vec![Restriction::Suid, Restriction::Devices],
            extra,
        }
    }
}

impl MountOptions {
    /// Later options win over earlier ones, as with `mount(8)`. With `sloppy`, unknown options are
    /// ignored.
    pub fn read(options: &[String], sloppy: bool) -> Outcome<Self> {
        let mut read = Self::default();
        for option in options {
            if !read.apply(option)
                && !read.apply_value(option)?
                && !has_no_effect(option)
                && !sloppy
            {
                return Err(Failure::usage(format!(
                    "unknown mount option {option:?}; `plumeria mount --help` lists the options, and -s ignores unknown ones"
                )));
            }
        }
        if read.disk_cache.is_none() && options.iter().any(|it| it.starts_with("disk_cache_size="))
        {
            return Err(Failure::usage("disk_cache_size needs a cache: add disk_cache=DIRECTORY"));
        }
        Ok(read)
    }

    /// The options for a mount that has `source` in the kernel's mount table.
    pub fn for_kernel(&self, source: &Path) -> (mount::Options, ExtraOptions) {
        let options = mount::Options {
            source: mount_table::encode_source(source),
            read_only: self.read_only || self.snapshot.is_some() || self.follow.is_some(),
            synchronous: self.synchronous,
            without: self.without.clone(),
            hide: true,
            answer_within: self.outage_timeout.unwrap_or_default() + REQUEST_MARGIN,
            ..mount::Options::default()
        };
        (options, self.extra)
    }

    /// How the mount waits through outages; `None` with the option `soft`.
    #[must_use]
    pub fn outage_policy(&self) -> Option<OutagePolicy> {
        self.outage_timeout.map(OutagePolicy::new)
    }

    /// Opens the directory that the option `subdir` names.
    pub(crate) async fn open_subdir(&self, fs: &fs::Fs) -> Outcome<Option<mount::Ino>> {
        let Some(subdir) = &self.subdir else { return Ok(None) };
        let root = mount::open_subdir(fs, subdir).await;
        let kind = match root {
            Err(fs::Error::NotFound | fs::Error::NotDirectory) => Kind::Usage,
            _ => Kind::Failed,
        };
        let cannot = || format!("cannot mount the directory {subdir:?} of the volume");
        root.map(Some).or_fail(kind, cannot)
    }

    /// Returns whether `option` is one that changes a setting.
    fn apply(&mut self, option: &str) -> bool {
        match option {
            "ro" | "rw" => self.read_only = option == "ro",
            "sync" | "dirsync" | "async" => self.synchronous = option != "async",
            // `mount(8)` does not pass `suid` and `dev` on.
            "nosuid" | "suid" | "allow_suid" => self.deny(Restriction::Suid, option == "nosuid"),
            "nodev" | "dev" | "allow_dev" => self.deny(Restriction::Devices, option == "nodev"),
            "noexec" | "exec" => self.deny(Restriction::Programs, option == "noexec"),
            "nodiratime" | "diratime" => self.extra.no_dir_atime = option == "nodiratime",
            "lazytime" | "nolazytime" => self.extra.lazy_time = option == "lazytime",
            "fuseblk" | "nofuseblk" => self.extra.fuseblk = option == "fuseblk",
            "idmap" | "noidmap" => self.extra.idmap = option == "idmap",
            "direct_read" => self.extra.direct_read = true,
            "jobs" | "nojobs" => self.jobs = option == "jobs",
            "idlesync" | "noidlesync" => self.saves_when_idle = option == "idlesync",
            "previous_versions" => self.previous_versions = true,
            "allow_other" => self.extra.allow_other = true,
            "follow" => self.follow = Some(MAX_LAG),
            "hard" => self.outage_timeout = Some(CENTURY),
            "soft" => self.outage_timeout = None,
            "remount" => self.remount = true,
            "nonempty" => self.nonempty = true,
            "user" | "users" | "owner" | "group" => {
                self.deny(Restriction::Suid, true);
                self.deny(Restriction::Devices, true);
                if option.starts_with("user") {
                    self.deny(Restriction::Programs, true);
                }
            }
            _ => return false,
        }
        true
    }

    /// Returns whether `option` is one that has a value.
    fn apply_value(&mut self, option: &str) -> Outcome<bool> {
        let invalid = || format!("invalid mount option {option:?}");
        let cache_bytes = |size: &str| {
            let bytes = client::units::parse_bytes(size).ok().filter(|it| CACHE_RANGE.contains(it));
            bytes.ok_or_else(|| Failure::usage(format!("{}: use 16MiB to 64TiB", invalid())))
        };
        match option.split_once('=') {
            Some(("http", address)) => {
                self.http = Some(address.parse::<Address>().or_fail(Kind::Usage, invalid)?);
            }
            Some(("volume", name)) => {
                let checked = wire::auth::check_volume_name(name);
                checked.map_err(|rule| Failure::usage(format!("{}: {rule}", invalid())))?;
                self.volume = Some(name.to_owned());
            }
            Some(("snapshot", name)) => self.snapshot = Some(name.to_owned()),
            Some(("follow", max_lag)) => {
                let max_lag = humantime::parse_duration(max_lag).or_fail(Kind::Usage, invalid)?;
                if !MAX_LAG_RANGE.contains(&max_lag) {
                    return Err(Failure::usage(format!("{}: use 3s to 6h", invalid())));
                }
                self.follow = Some(max_lag);
            }
            Some(("keep_deleted", keep)) => {
                let keep = humantime::parse_duration(keep).or_fail(Kind::Usage, invalid)?;
                if !KEEP_DELETED_RANGE.contains(&keep) {
                    return Err(Failure::usage(format!("{}: use 1s to 365d", invalid())));
                }
                self.keep_deleted = Some(keep);
            }
            Some(("outage_timeout", limit)) => {
                let limit = humantime::parse_duration(limit).or_fail(Kind::Usage, invalid)?;
                if limit < MIN_OUTAGE_TIMEOUT {
                    return Err(Failure::usage(format!("{}: use at least 1s, or soft", invalid())));
                }
                self.outage_timeout = Some(limit.min(CENTURY));
            }
            Some(("cache", size)) => self.cache_mib = Some(cache_bytes(size)? >> 20),
            Some(("disk_cache_size", size)) => self.disk_cache_bytes = cache_bytes(size)?,
            Some(("disk_cache", path)) if path.starts_with('/') => {
                self.disk_cache = Some(path.into());
            }
            Some(("disk_cache", _)) => {
                return Err(Failure::usage(format!("{}: use an absolute path", invalid())));
            }
            Some(("subdir", "")) => {
                return Err(Failure::usage(format!(
                    "{}: name a directory of the volume",
                    invalid()
                )));
            }
            Some(("subdir", path)) => self.subdir = Some(path.to_owned()),
            Some(("log_slow", "off")) => self.extra.log_slower_than = None,
            Some(("log_slow", limit)) => {
                let limit = humantime::parse_duration(limit).or_fail(Kind::Usage, invalid)?;
                self.extra.log_slower_than = Some(limit);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn deny(&mut self, feature: Restriction, denied: bool) {
        self.without.retain(|other| *other != feature);
        if denied {
            self.without.push(feature);
        }
    }
}

/// Options that are accepted and change nothing.
fn has_no_effect(option: &str) -> bool {
    // Read by `mount(8)` and systemd themselves.
    let for_mount = ["", "defaults", "auto", "noauto", "nofail", "_netdev", "nouser", "nousers"];
    // Every mount is `noatime`.
    let access_times = ["noatime", "atime", "relatime"];
    // Always in force.
    let always = ["default_permissions", "nostrictatime", "nomand", "noiversion"];
    // On a remount, `mount(8)` repeats the last three from the mount table.
    let prefixes = ["x-", "X-", "comment=", "user=", "user_id=", "group_id=", "blksize="];
    for_mount.contains(&option)
        || access_times.contains(&option)
        || always.contains(&option)
        || prefixes.iter().any(|prefix| option.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::{Duration, MountOptions, Restriction};

    fn read(text: &str) -> Option<MountOptions> {
        MountOptions::read(&text.split(',').map(str::to_owned).collect::<Vec<_>>(), false).ok()
    }

    #[test]
    fn parses_fstab_options_last_one_wins() {
        let strict = read("defaults,_netdev,nofail,x-systemd.automount,ro,sync,nosuid,suid");
        let strict = strict.unwrap();
        assert!(strict.read_only && strict.synchronous);
        assert_eq!(strict.without, [Restriction::Devices]);
        assert_eq!(read("ro,sync,rw,async"), Some(MountOptions::default()));
        assert_eq!(read("quota"), None);
        assert_eq!((read("follow=1m"), read("follow=1s")), (read("follow"), None));
        assert_eq!(read("keep_deleted=2h").unwrap().keep_deleted, Some(Duration::from_secs(7200)));
        assert_eq!(read("keep_deleted=0s"), None);
        assert_eq!((read("cache=2GiB").unwrap().cache_mib, read("cache=512")), (Some(2048), None));
        assert_eq!(read("disk_cache=/d,disk_cache_size=1TiB").unwrap().disk_cache_bytes, 1 << 40);
        assert_eq!((read("disk_cache=relative"), read("disk_cache_size=1TiB")), (None, None));
        assert_eq!(read("log_slow=off,log_slow=1s"), Some(MountOptions::default()));
        assert_eq!((read("log_slow=5"), read("http=9100")), (None, None));
    }

    #[test]
    fn last_outage_option_wins() {
        let timeout = |text| read(text).unwrap().outage_policy().map(|policy| policy.timeout);
        assert_eq!(timeout("rw"), Some(Duration::from_secs(900)));
        assert_eq!(timeout("soft,outage_timeout=2m"), Some(Duration::from_secs(120)));
        assert_eq!((timeout("hard,soft"), read("outage_timeout=0s")), (None, None));
        assert!(timeout("hard") > Some(Duration::from_secs(1 << 30)));
    }

    #[test]
    fn user_implies_nosuid_nodev_noexec() {
        assert_eq!(read("user"), read("nosuid,nodev,noexec"));
        assert_eq!(read("user,exec"), read("nosuid,nodev"));
        assert_eq!(read("allow_suid,allow_dev").unwrap().without, []);
        assert_eq!(read("suid,dev,owner"), read("defaults"));
    }
}
