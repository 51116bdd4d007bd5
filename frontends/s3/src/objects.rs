//! The S3 operations on a volume. `api` passes each request to one of the other submodules, which
//! translate between the protocol's types and the [`Bucket`].

mod api;
mod buckets;
mod copy;
mod delete;
mod get;
mod list;
mod multipart;
mod put;
mod rename;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use fs::{Fs, permissions::SEARCH};
use parking_lot::RwLock;
use s3s::{S3Request, dto::Owner};
use world::{World, background};

pub(crate) use self::{api::Unparsed, multipart::LateFailure};
use crate::{
    bucket::Bucket,
    cleanup,
    error::{Code, Result, no_such_bucket, reply},
    hashes::Hashes,
    headers::check_supported,
    identity::Identity,
    key::is_bucket_name,
    names::{MAX_RANGE_BYTES, NameCache},
    node::Node,
    upload::Turns,
};

const MIN_CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);

/// The only version of each object, as in a bucket without versioning.
const NULL_VERSION: &str = "null";

/// The settings of [`Objects`].
#[derive(Clone, Debug)]
pub struct Options {
    /// A multipart upload that gets no part for this long is removed.
    pub upload_expiry: Duration,
    /// The region that is reported for each bucket.
    pub region: String,
    /// A HEAD reports the MD5 of a file that a mount has written, if it has fewer bytes than this.
    pub hash_limit: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            upload_expiry: Duration::from_secs(7 * 24 * 3600),
            region: "us-east-1".to_owned(),
            hash_limit: 8 << 20,
        }
    }
}

/// Implements [`s3s::S3`] on a volume. Each request needs an [`Identity`] in its extensions. Clones
/// share everything.
#[derive(Clone)]
pub struct Objects {
    world: World,
    options: Arc<Options>,
    session: Arc<RwLock<Session>>,
    completions: Arc<Turns>,
    hashes: Arc<Hashes>,
}

/// A file system, and what is cached from it.
#[derive(Clone)]
struct Session {
    fs: Arc<Fs>,
    names: Arc<NameCache>,
}

impl Session {
    fn new(world: &World, fs: Arc<Fs>) -> Self {
        // Otherwise a GET would have to be journaled.
        fs.set_atime_updates(false);
        Self { fs, names: Arc::new(NameCache::new(world.clone(), MAX_RANGE_BYTES)) }
    }
}

impl Objects {
    /// Serves the volume of `fs`.
    #[must_use]
    pub fn new(world: World, fs: Arc<Fs>, options: Options) -> Self {
        let session = Arc::new(RwLock::new(Session::new(&world, fs)));
        let (completions, hashes) = Default::default();
        Self { world, options: Arc::new(options), session, completions, hashes }
    }

    pub(crate) fn region(&self) -> &str {
        &self.options.region
    }

    /// The file system that new requests use.
    #[must_use]
    pub fn fs(&self) -> Arc<Fs> {
        Arc::clone(&self.session.read().fs)
    }

    /// Serves new requests from `next`, after the session of the current file system has ended. No
    /// acknowledged change is lost with a session, and its requests fail with status 503.
    pub fn switch_to(&self, next: Arc<Fs>) {
        *self.session.write() = Session::new(&self.world, next);
    }

    /// Removes abandoned multipart uploads, now and then periodically. Never returns.
    #[world::compile_once]
    pub async fn run_cleanup(&self) {
        let expiry = self.options.upload_expiry;
        loop {
            let now = self.world.clock.wall();
            let removed = cleanup::remove_expired(&self.fs(), now, expiry).await;
            background::record(&removed.as_ref().map_err(|error| format!("{error:?}")));
            if let Err(error) = removed {
                tracing::warn!(
                    ?error,
                    "S3 gateway cannot remove abandoned uploads; retrying later"
                );
            }
            let interval = (expiry / 2).clamp(MIN_CLEANUP_INTERVAL, MAX_CLEANUP_INTERVAL);
            self.world.clock.sleep(interval).await;
        }
    }

    /// Admits a request that changes nothing.
    fn reader<T>(&self, request: &S3Request<T>) -> Result<Context> {
        let identity = request.extensions.get::<Identity>().cloned();
        let identity = identity.ok_or_else(|| reply(Code::AccessDenied, "A key is required."))?;
        check_supported(&request.headers)?;
        let Session { fs, names } = self.session.read().clone();
        Ok(Context { world: self.world.clone(), fs, names, identity })
    }

    /// Admits a request that changes something.
    fn writer<T>(&self, request: &S3Request<T>) -> Result<Context> {
        let context = self.reader(request)?;
        if context.identity.read_only {
            return Err(reply(Code::AccessDenied, "The key may only read."));
        }
        Ok(context)
    }
}

/// What an admitted request works with.
struct Context {
    world: World,
    fs: Arc<Fs>,
    names: Arc<NameCache>,
    identity: Identity,
}

impl Context {
    /// The root directory, if the key may use a bucket of this name in it.
    async fn root_for(&self, bucket: &str) -> Result<Arc<Node>> {
        if !is_bucket_name(bucket) {
            return Err(reply(Code::InvalidBucketName, "No bucket can have this name."));
        }
        if !self.identity.may_use(bucket) {
            return Err(reply(Code::AccessDenied, "The key is limited to other buckets."));
        }
        let root = Node::root(&self.fs).await?;
        root.require(&self.identity.user, SEARCH).await?;
        Ok(root)
    }

    async fn bucket(&self, name: &str) -> Result<Bucket> {
        let root = self.root_for(name).await?.subdirectory(name).await?;
        let user = Arc::new(self.identity.user.clone());
        Ok(Bucket { world: self.world.clone(), root: root.ok_or_else(no_such_bucket)?, user })
    }
}

fn check_version(version: Option<&str>) -> Result<()> {
    if version.is_none_or(|version| version == NULL_VERSION) {
        return Ok(());
    }
    Err(reply(Code::NotImplemented, "Objects have no versions."))
}

fn owner(uid: u32) -> Owner {
    Owner { display_name: Some(uid.to_string()), id: Some(uid.to_string()) }
}
