//! Resolves the input and output paths of a job: to paths within the file system if they are inside
//! a mount, or to absolute local paths. A path may be given as a `file:` URI.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table,
};
use mapreduce::{JobSpec, Mounts};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, percent_encode};
use runtime::{VolumePath, canonicalize, canonicalize_existing, is_of_other_cluster};

/// How long a mount gets to say which directory of the volume it shows.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// The paths of a job. Bytes that are not UTF-8 are escaped with [`fs::path::escape`].
pub struct JobPaths {
    /// The job's cluster and volume; `None` for a local job.
    pub client: Option<Client>,
    /// Where the volume is mounted; empty if no path is inside a mount of the whole volume.
    pub mountpoint: String,
    /// The mounts that contain the paths.
    mounts: Mounts,
    /// The input files, directories and patterns.
    pub inputs: Vec<String>,
    /// The output directory.
    pub output: String,
}

/// The flags that say where a job runs.
#[derive(Clone, Copy)]
struct Place<'a> {
    cluster: Option<&'a Path>,
    volume: Option<&'a str>,
}

impl JobPaths {
    /// Resolves paths inside mounts of one volume.
    fn mounted(inputs: &[PathBuf], output: &Path, place: Place<'_>) -> Outcome<Self> {
        let output_location = locate(output, &resolved_output(output)?)?;
        let origin = output_location.mount.origin()?;
        let volume = &origin.volume;
        if let Some(given) = place.volume.filter(|given| given != volume) {
            let message = format!("{} is in volume {volume}, not in {given}", output.display());
            return Err(Failure::usage(message));
        }
        // The mount's configuration file may have been moved, if --cluster replaces it.
        let client = place.cluster.map_or_else(|| origin.client(), Client::find)?;
        if is_of_other_cluster(&output_location.mount, client.cluster, MOUNT_TIMEOUT) {
            return Err(Failure::usage(format!(
                "{} is in another cluster than {}: correct --cluster or PLUMERIA_CLUSTER",
                output.display(),
                place.cluster.unwrap_or(&origin.config()).display()
            )));
        }
        let client = client.on_volume(Some(volume));
        let (mut found, mut mounts) = (Vec::new(), Mounts::default());
        mounts.add(escape(&output_location.mount.mountpoint), output_location.root);
        let mut input_mounts = BTreeSet::new();
        for input in inputs {
            let location = locate(input, &resolved(input)?)?;
            if location.mount != output_location.mount && location.mount.origin()? != origin {
                return Err(Failure::usage(format!(
                    "{} and {} are in different clusters or volumes",
                    input.display(),
                    output.display()
                )));
            }
            if input_mounts.insert(location.mount.mountpoint.clone()) {
                location.covered_paths()?.into_iter().for_each(|path| mounts.cover(path));
            }
            mounts.add(escape(&location.mount.mountpoint), location.root);
            found.push(location.inside);
        }
        let (mountpoint, output) = (mounts.whole_volume().to_owned(), output_location.inside);
        Ok(Self { client: Some(client), mountpoint, mounts, inputs: found, output })
    }

    /// Takes paths that count from the root of `volume`.
    fn in_volume(inputs: &[PathBuf], output: &Path, place: Place<'_>) -> Outcome<Self> {
        let cluster = place.cluster.ok_or_else(|| {
            Failure::usage(format!("{} is not inside a mount: add --cluster", output.display()))
        })?;
        let inside = |path: &Path| escape(&Path::new("/").join(path));
        Ok(Self {
            client: Some(Client::find(cluster)?.on_volume(place.volume)),
            mountpoint: String::new(),
            mounts: Mounts::default(),
            inputs: inputs.iter().map(|input| inside(input)).collect(),
            output: inside(output),
        })
    }

    /// Resolves local paths.
    fn local(inputs: &[PathBuf], output: &Path) -> Outcome<Self> {
        let inputs =
            inputs.iter().map(|input| Ok(escape(&resolved(input)?))).collect::<Outcome<_>>()?;
        let output = escape(&resolved_output(output)?);
        Ok(Self {
            client: None,
            mountpoint: String::new(),
            mounts: Mounts::default(),
            inputs,
            output,
        })
    }

    /// Puts the paths into `spec`, with what the job needs to follow symbolic links in its input.
    pub fn apply_to(&self, spec: &mut JobSpec) {
        spec.inputs.clone_from(&self.inputs);
        spec.output.clone_from(&self.output);
        spec.set_mounts(&self.mounts);
    }

    /// Resolves the paths of a job with the flags `--cluster`, `--volume` and `--local`.
    pub fn resolve(
        inputs: &[PathBuf],
        output: &Path,
        cluster: Option<&Path>,
        volume: Option<&str>,
        is_local: bool,
    ) -> Outcome<Self> {
        let place = Place { cluster, volume };
        let is_mounted = || {
            resolved_output(output)
                .is_ok_and(|it| matches!(mount_table::containing(&it), Ok(Some(_))))
        };
        match (is_local, volume) {
            (true, None) => Self::local(inputs, output),
            (true, Some(_)) => Err(Failure::usage("a job with --local has no --volume")),
            (false, Some(_)) if !is_mounted() => Self::in_volume(inputs, output, place),
            (false, _) => Self::mounted(inputs, output, place),
        }
    }
}

fn locate(path: &Path, resolved: &Path) -> Outcome<VolumePath> {
    VolumePath::locate(resolved, MOUNT_TIMEOUT)?.ok_or_else(|| {
        Failure::usage(format!(
            "{} is not inside a Plumeria mount (use --local to run a job on local files)",
            path.display()
        ))
    })
}

/// As [`resolved`], but the parents need not exist either, because the job creates them.
fn resolved_output(path: &Path) -> Outcome<PathBuf> {
    resolved(path).or_else(|failure| match canonicalize_existing(&from_uri(path)?) {
        Ok((existing, missing)) => Ok(existing.join(missing)),
        Err(_) => Err(failure),
    })
}

/// Makes `path` absolute and resolves symbolic links. The last component need not exist. Components
/// from the first glob pattern onwards are left unchanged. An existing name is not a pattern.
fn resolved(path: &Path) -> Outcome<PathBuf> {
    let path = &from_uri(path)?;
    let shown = path.display();
    if path.is_relative() {
        canonicalize(Path::new(".")).or_fail(Kind::Usage, || format!("cannot find {shown}"))?;
    }
    let absolute = std::path::absolute(path)
        .or_fail(Kind::Usage, || format!("{shown} is not a valid path"))?;
    let mut ancestor = PathBuf::new();
    let mut is_pattern = |part: &&OsStr| {
        ancestor.push(part);
        part.as_bytes().iter().any(|c| b"*?[{".contains(c)) && !exists(&ancestor)
    };
    let prefix: PathBuf = absolute.iter().take_while(|part| !is_pattern(part)).collect();
    if prefix != absolute {
        let rest = absolute.strip_prefix(&prefix).unwrap_or(&absolute).to_owned();
        let base = prefix
            .canonicalize()
            .or_fail(Kind::Usage, || format!("cannot find {}", prefix.display()))?;
        return Ok(base.join(rest));
    }
    if let Ok(resolved) = path.canonicalize() {
        return Ok(resolved);
    }
    let (Some(parent), Some(name)) = (absolute.parent(), absolute.file_name()) else {
        return Err(Failure::usage(format!("{shown} does not name a file or directory")));
    };
    let parent = parent
        .canonicalize()
        .or_fail(Kind::Usage, || format!("cannot find {}", parent.display()))?;
    Ok(parent.join(name))
}

/// Converts a `file:` URI to a path. Returns other paths unchanged, and refuses other URIs.
pub fn from_uri(path: &Path) -> Outcome<PathBuf> {
    let (text, shown) = (escape(path), path.display());
    let is_scheme = |scheme: &str| !scheme.is_empty() && scheme.chars().all(char::is_alphanumeric);
    let Some((scheme, rest)) = text.split_once(':') else { return Ok(path.to_owned()) };
    let is_file = scheme.eq_ignore_ascii_case("file");
    let is_uri = is_scheme(scheme) && rest.starts_with(if is_file { "/" } else { "//" });
    if !is_uri || exists(path) {
        return Ok(path.to_owned());
    }
    let local = match rest.strip_prefix("//") {
        Some(rest) => rest.strip_prefix("localhost").unwrap_or(rest),
        None => rest,
    };
    if !is_file || !local.starts_with('/') {
        return Err(Failure::usage(format!(
            "{shown} is not on this machine: use a path inside a mount, or a URI of the form \
             file:///PATH"
        )));
    }
    // Hadoop does not decode percent signs, so its users write them literally.
    let literal = to_path(local);
    let decoded: Vec<u8> = percent_decode(literal.as_os_str().as_bytes()).collect();
    let decoded = PathBuf::from(OsStr::from_bytes(&decoded));
    Ok(if exists(&literal) && !exists(&decoded) { literal } else { decoded })
}

/// Keeps a value of `-input` from being split at commas if it is the name of an existing file.
pub fn protect_commas(word: &str) -> String {
    let path = from_uri(&to_path(word)).ok().filter(|path| word.contains(',') && exists(path));
    match path.and_then(|path| std::path::absolute(path).ok()) {
        Some(path) => {
            format!(
                "file:///{}",
                percent_encode(&path.as_os_str().as_bytes()[1..], NON_ALPHANUMERIC)
            )
        }
        None => word.to_owned(),
    }
}

/// Converts a path from the escaped form of job specs.
pub fn to_path(escaped: &str) -> PathBuf {
    OsStr::from_bytes(&fs::path::unescape(escaped)).into()
}

/// Converts a path to the escaped form of job specs.
pub fn escape(path: &Path) -> String {
    fs::path::escape(path.as_os_str().as_bytes()).into_owned()
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}
