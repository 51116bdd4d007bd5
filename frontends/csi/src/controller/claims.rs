//! The steps that create, expand and delete a claim. Each sequence can be repeated after a crash.
//!
//! | entry in the parent directory | meaning |
//! |---|---|
//! | `.NAME.claim` | The marker: a symbolic link whose text is the claim's settings. It is made first and removed last. Without it, the driver leaves `NAME` alone. |
//! | `NAME` | The claim. It is complete once it has its quota. |
//! | `.NAME.deleted` | What is left of a claim that is being deleted. |

use std::sync::atomic::AtomicBool;

use fs::{
    Caller, Error, FilePath, Fs, Handle as Directory, Kind, Links, Node, Removal, RenameMode,
    SetAttributes, View, is_outage, quota::Limits,
};
use tonic::Status;

use super::capacity::Capacity;
use crate::{
    handle::Handle,
    marker::{self, Settings},
};

/// The extended attribute that names the claim in Kubernetes. Only root sees it.
const ORIGIN: &[u8] = b"trusted.plumeria.claim";

/// The directories above a claim keep this mode. It shuts out the users of other mounts, to whom the
/// claim itself is open.
const INITIAL_MODE: u32 = 0o700;

/// Why a step has failed.
enum Failure {
    Refused(Status),
    Fs(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Fs(error)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Refused(status)
    }
}

impl Failure {
    fn into_status(self, verb: &str, handle: &Handle) -> Status {
        let error = match self {
            Self::Refused(status) => return status,
            Self::Fs(error) => error,
        };
        let message = format!("cannot {verb} {handle}: {error}");
        match error {
            _ if error.errno() == libc::ENOSPC => Status::resource_exhausted(message),
            _ if is_outage(&error) => Status::unavailable(message),
            Error::Damaged(_) | Error::Disk(_) => Status::internal(message),
            _ => Status::failed_precondition(message),
        }
    }
}

/// The entries of one claim in its parent directory.
struct Claim<'a> {
    handle: &'a Handle,
    parent: Directory,
    name: &'a [u8],
    marker: Vec<u8>,
    deleted: Vec<u8>,
}

impl<'a> Claim<'a> {
    fn new(handle: &'a Handle, parent: Directory, name: &'a str) -> Self {
        let (marker, deleted) = (marker::name_for(name).into(), format!(".{name}.deleted").into());
        Self { handle, parent, name: name.as_bytes(), marker, deleted }
    }

    /// Returns `None` if the parent directory does not exist.
    async fn find(fs: &Fs, handle: &'a Handle) -> Result<Option<Self>, Failure> {
        let split = handle.names.split_last().filter(|_| !handle.has_label);
        let (name, above) = split.ok_or_else(|| not_provisioned(handle))?;
        Ok(find_directory(fs, above).await?.map(|parent| Self::new(handle, parent, name)))
    }

    /// Creates the missing directories above the claim.
    async fn prepare(fs: &Fs, handle: &'a Handle) -> Result<Self, Failure> {
        let (name, above) = handle.names.split_last().ok_or(Error::Invalid)?;
        let mut parent = Directory::root(fs).await?;
        check_may_hold_claims(&parent, handle).await?;
        for name in above {
            parent = view(fs).make_directory(&parent, name.as_bytes(), INITIAL_MODE).await?;
            check_may_hold_claims(&parent, handle).await?;
        }
        Ok(Self::new(handle, parent, name))
    }

    /// Fails if an entry of another kind has the claim's name.
    async fn directory(&self) -> Result<Option<Directory>, Error> {
        match self.parent.child(self.name).await? {
            Some(other) if !other.is_directory() => Err(Error::NotDirectory),
            found => Ok(found),
        }
    }

    async fn has_entry(&self, name: &[u8]) -> Result<bool, Error> {
        Ok(self.parent.fs.resolve_name(self.parent.ino(), name).await?.is_some())
    }

    async fn read_marker(&self) -> Result<Option<Vec<u8>>, Error> {
        match self.parent.fs.resolve_name(self.parent.ino(), &self.marker).await {
            Ok(Some((ino, Kind::Symlink))) => {
                Ok(Some(self.parent.fs.readlink(ino).await?.to_vec()))
            }
            Ok(_) | Err(Error::NameTooLong) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn create(
        &self,
        settings: Settings,
        capacity: Capacity,
        origin: Option<&str>,
    ) -> Result<Option<u64>, Failure> {
        let (fs, handle) = (&self.parent.fs, self.handle);
        let conflict = |what: &str| Status::already_exists(format!("{handle} exists {what}"));
        if self.has_entry(&self.deleted).await? {
            return Err(
                Status::aborted(format!("an earlier {handle} is still being deleted")).into()
            );
        }
        let text = settings.to_string();
        match self.read_marker().await? {
            Some(found) if found == text.as_bytes() => {}
            Some(_) => return Err(conflict("with other parameters").into()),
            None if self.has_entry(self.name).await? => {
                return Err(conflict("and is not a claim").into());
            }
            None => view(fs).make(&self.parent, &self.marker, Node::symlink(text.into())).await?,
        }
        let directory = view(fs).make_directory(&self.parent, self.name, INITIAL_MODE).await?;
        let mut limits = Limits { bytes: capacity.bytes(), inodes: settings.inodes };
        match fs.quota(directory.ino()).await? {
            Some(quota) if capacity.contains(quota.limits.bytes) => limits = quota.limits,
            Some(_) => return Err(conflict("with another capacity").into()),
            None => {
                let Settings { mode, uid, gid, .. } = settings;
                let (mode, uid, gid) = (Some(mode), Some(uid), Some(gid));
                let attributes = SetAttributes { mode, uid, gid, ..SetAttributes::default() };
                fs.setattr(directory.ino(), attributes).await?;
                directory.put_xattr(ORIGIN, origin.map(str::as_bytes)).await?;
            }
        }
        // This also completes an interrupted quota, and makes all steps durable.
        fs.set_quota(directory.ino(), limits, |_| {}).await?;
        Ok(limits.bytes)
    }

    /// Removes what a refused creation has left. Kubernetes does not delete such a claim.
    async fn undo_creation(&self) -> Result<(), Error> {
        let (fs, parent) = (&self.parent.fs, self.parent.ino());
        if self.read_marker().await?.is_none() || self.has_entry(&self.deleted).await? {
            return Ok(());
        }
        if let Some((ino, _)) = fs.resolve_name(parent, self.name).await? {
            if fs.quota_root(ino).await?.is_some() {
                return Ok(());
            }
            fs.rmdir(parent, self.name).await?;
        }
        fs.unlink(parent, &self.marker).await
    }

    async fn expand(&self, capacity: Capacity) -> Result<u64, Failure> {
        let (fs, handle) = (&self.parent.fs, self.handle);
        let directory = self.directory().await?.ok_or_else(|| handle.not_found())?;
        let marker = self.read_marker().await?.ok_or_else(|| not_provisioned(handle))?;
        let wanted = capacity.bytes().unwrap_or(0);
        let limits = match fs.quota(directory.ino()).await? {
            Some(quota) => quota.limits,
            // The directory was replaced by a copy.
            None => {
                let inodes = Settings::parse(&marker).and_then(|settings| settings.inodes);
                Limits { bytes: capacity.bytes(), inodes }
            }
        };
        let bytes = limits.bytes.map(|current| current.max(wanted));
        if !capacity.contains(bytes) {
            return Err(
                Status::out_of_range(format!("{handle} is larger, and cannot shrink")).into()
            );
        }
        if bytes.is_some() {
            fs.set_quota(directory.ino(), Limits { bytes, ..limits }, |_| {}).await?;
        }
        Ok(bytes.unwrap_or(wanted))
    }

    async fn delete(&self, is_stopping: &AtomicBool) -> Result<(), Failure> {
        let (fs, parent) = (&self.parent.fs, self.parent.ino());
        if self.read_marker().await?.is_some() {
            if self.directory().await?.is_some() {
                fs.rename(parent, self.name, parent, &self.deleted, RenameMode::NoReplace).await?;
                fs.sync_metadata().await?;
            }
            // A pod may have made files immutable.
            let removal = Removal { clears_flags: true, is_stopping: Some(is_stopping) };
            view(fs).remove_tree(&self.parent, &self.deleted, removal).await?;
            fs.unlink(parent, &self.marker).await?;
        } else if self.has_entry(self.name).await? {
            return Err(not_provisioned(self.handle).into());
        }
        Ok(fs.sync_metadata().await?)
    }
}

/// Creates a claim unless it exists, and returns its limit in bytes.
pub(super) async fn create(
    fs: &Fs,
    handle: &Handle,
    settings: Settings,
    capacity: Capacity,
    origin: Option<&str>,
) -> Result<Option<u64>, Status> {
    let failed = |failure: Failure| failure.into_status("create", handle);
    let claim = Claim::prepare(fs, handle).await.map_err(failed)?;
    let created = claim.create(settings, capacity, origin).await;
    if matches!(created, Err(Failure::Fs(_)))
        && let Err(error) = claim.undo_creation().await
    {
        tracing::warn!(claim = %handle, %error, "cannot remove an incomplete claim");
    }
    let bytes = created.map_err(failed)?;
    tracing::info!(claim = %handle, bytes, "claim created");
    Ok(bytes)
}

/// Raises the quota of a claim, and returns its capacity. A claim without a limit gets none.
pub(super) async fn expand(fs: &Fs, handle: &Handle, capacity: Capacity) -> Result<u64, Status> {
    let failed = |failure: Failure| failure.into_status("expand", handle);
    let claim = Claim::find(fs, handle).await.map_err(failed)?.ok_or_else(|| handle.not_found())?;
    let bytes = claim.expand(capacity).await.map_err(failed)?;
    tracing::info!(claim = %handle, bytes, "claim expanded");
    Ok(bytes)
}

/// Deletes a claim and its files, if it exists.
pub(super) async fn delete(
    fs: &Fs,
    handle: &Handle,
    is_stopping: &AtomicBool,
) -> Result<(), Status> {
    let failed = |failure: Failure| failure.into_status("delete", handle);
    if let Some(claim) = Claim::find(fs, handle).await.map_err(failed)? {
        claim.delete(is_stopping).await.map_err(failed)?;
        tracing::info!(claim = %handle, "claim deleted");
    }
    Ok(())
}

/// Checks that `handle` names a directory, which need not be a claim.
pub(super) async fn check_exists(fs: &Fs, handle: &Handle) -> Result<(), Status> {
    match find_directory(fs, &handle.names).await {
        Ok(found) => found.map(drop).ok_or_else(|| handle.not_found()),
        Err(error) => Err(Failure::Fs(error).into_status("find", handle)),
    }
}

fn not_provisioned(handle: &Handle) -> Status {
    Status::failed_precondition(format!(
        "{handle} is a static volume, which the driver neither expands nor deletes: use \
         `plumeria quota set`, or the reclaim policy Retain"
    ))
}

async fn check_may_hold_claims(directory: &Directory, handle: &Handle) -> Result<(), Failure> {
    if directory.fs.quota_root(directory.ino()).await?.is_some() {
        return Err(Status::invalid_argument(format!(
            "{handle} would be inside a quota: change the parameter `directory`"
        ))
        .into());
    }
    Ok(())
}

fn view(fs: &Fs) -> View<'_> {
    View::unchecked(fs, Caller::default())
}

/// The directory at the path `names`, or `None` if that is missing or no directory.
async fn find_directory(fs: &Fs, names: &[String]) -> Result<Option<Directory>, Error> {
    match view(fs).find(&FilePath::of(names), Links::Never).await {
        Err(Error::NotFound | Error::NotDirectory) => Ok(None),
        found => Ok(Some(found?).filter(Directory::is_directory)),
    }
}
