//! Conditions that a caller attaches to its operations. They are tested under the locks of the
//! transaction, so no other mount can make them false before the change.

use std::sync::Arc;

use crate::{
    context::Context,
    layout::{geometry::InodeNo, inode::InodeFlags},
    types::Attributes,
};

/// Identifies one file for all time. Its number alone may be another file's once its lock is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileId {
    /// The inode number.
    pub ino: InodeNo,
    /// Distinguishes the files that have had this number.
    pub generation: u64,
}

impl From<&Attributes> for FileId {
    fn from(attributes: &Attributes) -> Self {
        Self { ino: attributes.ino, generation: attributes.generation }
    }
}

/// A file that an operation is about to change, link, remove or open for writing.
pub struct Subject<'a> {
    /// Its current attributes.
    pub file: Attributes,
    /// Its current flags.
    pub flags: InodeFlags,
    /// Its access ACL, if it has one and the guard [needs it](Guard::needs_acl).
    pub acl: &'a [u8],
    /// The directory and the name that it is about to lose.
    pub entry: Option<(Attributes, &'a [u8])>,
}

/// Decides about the changes of one caller. The methods run under the state mutex, so they must
/// neither block nor call the file system.
pub trait Guard: Send + Sync {
    /// Whether the operation may go on. Otherwise it fails with [`crate::Error::Stale`].
    fn allows(&self, subject: &Subject<'_>) -> bool;

    /// Whether [`Self::allows`] uses the ACL, which may cost a read.
    fn needs_acl(&self) -> bool;

    /// Whether `file`, which loses its last name, stays until all references are forgotten.
    fn keeps(&self, file: InodeNo) -> bool;
}

/// The files that an operation's inode numbers stand for.
pub type ExpectedFiles = [Option<FileId>; 2];

tokio::task_local! {
    static GUARD: Arc<dyn Guard>;
    /// With the address of their file system's context, since an operation may read a snapshot too.
    static EXPECTED: (usize, ExpectedFiles);
}

/// Runs `operation` under `guard`.
pub fn guarded<F: Future>(guard: Arc<dyn Guard>, operation: F) -> impl Future<Output = F::Output> {
    GUARD.scope(guard, operation)
}

pub(crate) fn current() -> Option<Arc<dyn Guard>> {
    GUARD.try_with(Arc::clone).ok()
}

pub(crate) fn expecting<F: Future>(
    ctx: &Context,
    files: ExpectedFiles,
    operation: F,
) -> impl Future<Output = F::Output> + use<F> {
    EXPECTED.scope((std::ptr::from_ref(ctx).addr(), files), operation)
}

/// The files that the running operation expects in the file system of `ctx`.
pub(super) fn expected(ctx: &Context) -> ExpectedFiles {
    let expected = EXPECTED.try_with(|it| *it).ok();
    expected.filter(|it| it.0 == std::ptr::from_ref(ctx).addr()).unwrap_or_default().1
}
