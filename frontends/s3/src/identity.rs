//! Who makes a request, and what their key is limited to.

use fs::permissions::User;

/// The rights of an access key. Authentication puts it into the extensions of each request.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The user whose file permissions apply, and who owns new files.
    pub user: User,
    /// The buckets that the key may use. Empty means all.
    pub buckets: Vec<String>,
    /// The key may change nothing.
    pub read_only: bool,
}

impl Identity {
    /// An identity with these fields.
    #[must_use]
    pub const fn new(user: User, buckets: Vec<String>, read_only: bool) -> Self {
        Self { user, buckets, read_only }
    }

    pub(crate) fn may_use(&self, bucket: &str) -> bool {
        self.buckets.is_empty() || self.buckets.iter().any(|allowed| allowed == bucket)
    }
}
