//! The storage of a repository: named objects that are written once, in a directory or on S3.

mod directory;
mod s3;

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fmt,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use world::{Time, World};

pub(crate) use self::directory::TEMPORARY_SUFFIX;
use crate::error::{Error, Result};

/// The least speed at which one request counts as making progress.
const MIN_BYTES_PER_SECOND: u64 = 32 << 10;
/// Added to the timeout of each request, for a disk that has to spin up.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// How often a request is sent if it gets no answer.
const MAX_ATTEMPTS: usize = 2;

/// Where a repository is, and how it is reached.
#[derive(Clone)]
pub struct Place {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub path: PathBuf,
    /// The environment variables whose names start with `AWS_`.
    pub variables: BTreeMap<String, String>,
    /// Without keys in the variables, ask the cloud's metadata service for credentials.
    pub uses_instance_credentials: bool,
    /// How long a failing request is retried.
    pub timeout: Duration,
}

impl Place {
    /// A place without any settings for S3.
    pub fn new(path: impl AsRef<OsStr>, timeout: Duration) -> Self {
        let (path, variables) = (PathBuf::from(path.as_ref()), BTreeMap::new());
        Self { path, variables, uses_instance_credentials: false, timeout }
    }

    /// The directory, unless the place is a URL.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        self.url().is_none().then_some(&self.path)
    }

    /// The URL or the absolute path.
    #[must_use]
    pub fn absolute_name(&self) -> String {
        let absolute = self.directory().and_then(|path| std::path::absolute(path).ok());
        absolute.as_ref().unwrap_or(&self.path).to_string_lossy().into_owned()
    }

    fn url(&self) -> Option<(&str, &str)> {
        let (scheme, rest) = self.path.to_str()?.split_once(':')?;
        let is_url = scheme == "s3" || (rest.starts_with("//") && !scheme.contains('/'));
        is_url.then_some((scheme, rest))
    }
}

/// An entry of a listing.
#[derive(Clone, Debug)]
pub struct Object {
    /// The name within the repository, with its folder.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
}

/// The calls of one kind of storage. An error is the cause, as text.
#[async_trait]
pub trait Backend: Send + Sync {
    /// Stores an object atomically and durably.
    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), String>;
    /// Reads an object, or as much of `range` as it has intact. Returns `None` if it does not exist.
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, String>;
    /// Deletes an object durably, if it exists.
    async fn delete(&self, name: &str) -> Result<(), String>;
    /// Lists every object that exists in `folder` for the whole time of the listing.
    fn list(&self, folder: &'static str) -> BoxStream<'static, Result<Object, String>>;
    /// Whether a write is known to have failed for lack of space.
    fn has_been_full(&self) -> bool {
        false
    }
}

/// A backend with deadlines, whose errors name the repository.
#[derive(Clone)]
pub(crate) struct Store {
    world: World,
    backend: Arc<dyn Backend>,
    shown: Arc<str>,
    /// `None` for a backend that watches the progress of its requests itself.
    timeout: Option<Duration>,
}

impl Store {
    /// Sends no request.
    pub(crate) fn open(world: &World, place: &Place) -> Result<Self> {
        match place.url() {
            None => {
                Ok(Self::new(world, Arc::new(directory::Directory::new(world, &place.path)), place))
            }
            Some(("s3", rest)) => {
                let backend = Arc::new(s3::S3::new(world, rest, place)?);
                Ok(Self { timeout: None, ..Self::new(world, backend, place) })
            }
            Some((scheme, _)) => Err(Error::Invalid(format!(
                "{scheme}:// is not supported: a repository is a directory or s3://BUCKET/PREFIX"
            ))),
        }
    }

    pub(crate) fn new(world: &World, backend: Arc<dyn Backend>, place: &Place) -> Self {
        let shown = place.path.to_string_lossy().into();
        Self { world: world.clone(), backend, shown, timeout: Some(place.timeout) }
    }

    pub(crate) async fn put(&self, name: &str, bytes: Bytes) -> Result<()> {
        let length = bytes.len() as u64;
        self.call("write", name, length, || self.backend.put(name, bytes.clone())).await
    }

    /// Reads a whole object, which has about `size` bytes.
    pub(crate) async fn get(&self, name: &str, size: u64) -> Result<Option<Bytes>> {
        self.call("read", name, size, || self.backend.get(name, None)).await
    }

    pub(crate) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let length = range.end - range.start;
        self.call("read", name, length, || self.backend.get(name, Some(range.clone()))).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        self.call("delete", name, 0, || self.backend.delete(name)).await
    }

    pub(crate) fn has_been_full(&self) -> bool {
        self.backend.has_been_full()
    }

    pub(crate) async fn list(&self, folder: &'static str) -> Result<Vec<Object>> {
        let mut objects = Vec::new();
        self.for_each(folder, |object| objects.push(object)).await.map(|()| objects)
    }

    /// Lists a folder without keeping its names in memory.
    pub(crate) async fn for_each(
        &self,
        folder: &'static str,
        mut visit: impl FnMut(Object) + Send,
    ) -> Result<()> {
        let mut objects = self.backend.list(folder).fuse();
        loop {
            let deadline = self.deadline(1 << 20);
            let next = self.world.until(deadline, objects.try_next()).await;
            match next.unwrap_or_else(|_| Err(NO_ANSWER.to_owned())) {
                Ok(Some(object)) => visit(object),
                Ok(None) => return Ok(()),
                Err(cause) => return Err(self.failure("list", folder, &cause)),
            }
        }
    }

    async fn call<T, F: Future<Output = Result<T, String>>>(
        &self,
        verb: &str,
        name: &str,
        bytes: u64,
        request: impl Fn() -> F,
    ) -> Result<T> {
        for _ in 0..MAX_ATTEMPTS {
            let deadline = self.deadline(bytes);
            if let Ok(result) = self.world.until(deadline, request()).await {
                return result.map_err(|cause| self.failure(verb, name, &cause));
            }
        }
        Err(self.failure(verb, name, NO_ANSWER))
    }

    fn deadline(&self, bytes: u64) -> Time {
        let Some(timeout) = self.timeout else { return Time::NEVER };
        let transfer = Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
        self.world.clock.now() + timeout.saturating_add(TIMEOUT_MARGIN).saturating_add(transfer)
    }

    fn failure(&self, verb: &str, name: &str, cause: &str) -> Error {
        Error::Storage(format!("cannot {verb} {name} in {self}: {cause}"))
    }
}

const NO_ANSWER: &str = "the storage does not answer; check it, or raise --timeout";

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}
