//! A file or a directory as S3 shows it.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use fs::permissions::{READ, User};
use s3s::dto::Timestamp;
use world::Wall;

use crate::{
    error::Result,
    headers::StoredHeaders,
    node::Node,
    record::{ATTRIBUTE, Content, Record},
    version::Version,
};

/// The end of the year 9999, in seconds. The protocol's dates have four digits for the year.
const MAX_SECONDS: i64 = 253_402_300_799;

/// `time` in whole seconds, which is all that an HTTP date holds.
pub(crate) fn timestamp(time: Wall) -> Timestamp {
    let seconds = time.seconds.clamp(0, MAX_SECONDS).unsigned_abs();
    (SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).into()
}

pub(crate) struct Object {
    pub(crate) node: Arc<Node>,
    pub(crate) version: Version,
    pub(crate) headers: StoredHeaders,
    pub(crate) content: Content,
}

impl Object {
    /// The object that `node` is, if any. A regular file is one. So is a directory that is empty or
    /// was created by a PUT of its own key.
    pub(crate) async fn load(node: Arc<Node>, user: &User) -> Result<Option<Self>> {
        if !node.is_file() && !node.is_directory() {
            return Ok(None);
        }
        let record = node.xattr(ATTRIBUTE).await?.and_then(|bytes| Record::decode(&bytes));
        if node.is_directory() && record.is_none() && !node.is_empty().await? {
            return Ok(None);
        }
        let version = Version::new((node.attributes, node.stamped_attributes().await?.1));
        // A hash of the data is only for those who may read the data.
        let record = match record {
            Some(record) if node.allows(user, READ).await? => record,
            _ if node.is_file() => {
                let content = Content::derived(&version);
                return Ok(Some(Self {
                    node,
                    version,
                    headers: StoredHeaders::default(),
                    content,
                }));
            }
            _ => Record::default(),
        };
        let (headers, content) = if node.is_file() {
            record.apply_to(&version)
        } else {
            (record.headers, Content::empty())
        };
        Ok(Some(Self { node, version, headers, content }))
    }

    pub(crate) fn size(&self) -> u64 {
        if self.node.is_file() { self.node.attributes.size } else { 0 }
    }

    pub(crate) fn last_modified(&self) -> Timestamp {
        timestamp(self.node.attributes.mtime)
    }
}
