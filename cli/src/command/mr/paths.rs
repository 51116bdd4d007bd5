//! Resolves the input and output paths of a job: to paths within the file system if they are inside
//! a mount, or to absolute local paths.

use std::{
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use crate::{
    failure::{Failure, Kind, OrFail as _, Outcome},
    mount_table,
};

/// The paths of a job.
pub(super) struct JobPaths {
    /// The cluster's client configuration file; `None` for a local job.
    pub(super) source: Option<PathBuf>,
    /// Where the cluster is mounted; empty for a local job.
    pub(super) mountpoint: String,
    pub(super) inputs: Vec<String>,
    pub(super) output: String,
}

impl JobPaths {
    /// Resolves paths inside mounts of one cluster.
    pub(super) fn mounted(inputs: &[PathBuf], output: &Path) -> Outcome<Self> {
        let output_location = locate(output)?;
        let mut found = Vec::new();
        for input in inputs {
            let location = locate(input)?;
            if location.mount.source != output_location.mount.source {
                return Err(Failure::usage(format!(
                    "{} and {} are in different clusters",
                    input.display(),
                    output.display()
                )));
            }
            found.push(location.inside);
        }
        let mountpoint = output_location.mount.mountpoint.to_string_lossy().into_owned();
        let source = Some(output_location.mount.source);
        Ok(Self { source, mountpoint, inputs: found, output: output_location.inside })
    }

    /// Resolves local paths.
    pub(super) fn local(inputs: &[PathBuf], output: &Path) -> Outcome<Self> {
        let inputs =
            inputs.iter().map(|input| to_utf8(&resolved(input)?)).collect::<Outcome<_>>()?;
        let output = to_utf8(&resolved(output)?)?;
        Ok(Self { source: None, mountpoint: String::new(), inputs, output })
    }

    pub(super) fn resolve(inputs: &[PathBuf], output: &Path, local: bool) -> Outcome<Self> {
        if local { Self::local(inputs, output) } else { Self::mounted(inputs, output) }
    }
}

/// A path, split into the mount that contains it and the path within the file system.
struct Located {
    mount: mount_table::MountEntry,
    inside: String,
}

fn locate(path: &Path) -> Outcome<Located> {
    let resolved = resolved(path)?;
    let shown = path.display();
    let Some(mount) = mount_table::containing(&resolved)? else {
        return Err(Failure::usage(format!(
            "{shown} is not inside a Plumeria mount (use --local to run a job on local files)"
        )));
    };
    let inside = resolved.strip_prefix(&mount.mountpoint).unwrap_or(&resolved);
    let inside = format!("/{}", to_utf8(inside)?);
    Ok(Located { inside, mount })
}

/// Makes `path` absolute and resolves symbolic links. The last component need not exist. Components
/// from the first glob pattern onwards are left unchanged.
fn resolved(path: &Path) -> Outcome<PathBuf> {
    let shown = path.display();
    let is_pattern = |part: &&std::ffi::OsStr| part.as_bytes().iter().any(|c| b"*?[{".contains(c));
    let absolute = std::path::absolute(path)
        .or_fail(Kind::Usage, || format!("{shown} is not a valid path"))?;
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

fn to_utf8(path: &Path) -> Outcome<String> {
    std::str::from_utf8(path.as_os_str().as_bytes())
        .map(str::to_owned)
        .or_fail(Kind::Usage, || format!("{} is not UTF-8", path.display()))
}
