//! Joins backup repositories with clusters, with the file system and with the kernel.
#![doc(hidden)]

pub mod backup_record;
pub mod backup_source;
pub mod check;
pub mod create;
mod descent;
mod held;
mod losses;
pub mod mount;
mod record;
pub mod restore;
mod source;

pub use backup_record::{Chore, LastBackup};
pub use create::run::{Run, Site};
pub use losses::{LossyRestore, losses_in};
pub use record::{Found, Known, Recorder};
pub use restore::run::run as restore;

use backup::{Origin, Summary};
use client::{
    VolumeRef,
    failure::{Failure, Kind, Outcome},
};
use runtime::signals::Shutdown;

/// The failure that an error of a repository stands for. An unreachable repository is
/// [`Kind::Failed`], because [`Kind::Unreachable`] is about the cluster.
pub fn failure(error: backup::Error) -> Failure {
    let kind = match error {
        backup::Error::Volume(cause) => {
            return match cause.downcast::<Failure>() {
                Ok(failure) => *failure,
                Err(cause) => Failure::from_error(Kind::Failed, cause),
            };
        }
        backup::Error::Invalid(_) | backup::Error::WrongKey(_) => Kind::Usage,
        backup::Error::Damaged(_) => Kind::Damage,
        _ => Kind::Failed,
    };
    Failure::from_error(kind, error)
}

/// The inverse of [`failure`], for an error of the cluster.
fn volume_error(error: impl Into<Failure>) -> backup::Error {
    backup::Error::Volume(Box::new(error.into()))
}

/// Runs `work` until a signal arrives, so that the caller can release what it holds.
pub async fn until_signal<T>(
    shutdown: &mut Shutdown,
    work: impl Future<Output = Outcome<T>>,
) -> Outcome<T> {
    until(shutdown.requested(), work).await
}

async fn until<T>(
    stop: impl Future<Output = ()>,
    work: impl Future<Output = Outcome<T>>,
) -> Outcome<T> {
    tokio::select! {
        biased;
        () = stop => Err(Failure::new(Kind::Interrupted, "interrupted; the same command continues")),
        result = Box::pin(work) => result,
    }
}

/// How a repository names a volume. Its identity starts with the ID of its cluster.
fn origin(cluster: u128, volume: &VolumeRef) -> Origin {
    let identity = format!("{cluster:032x}-{:x}", volume.handle.0);
    Origin::new(volume.name.clone(), identity, volume.size)
}

/// The ID of the cluster in which a backup was made.
pub fn cluster_of(summary: &Summary) -> &str {
    summary.volume.identity.split('-').next().unwrap_or_default()
}
