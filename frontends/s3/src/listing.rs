//! One page of the keys of a bucket, in the order of their bytes.
//!
//! A directory sorts as its name with a slash, so a depth-first walk yields the keys in order. The
//! walk never enters a directory whose keys all fall into one common prefix.

use std::sync::Arc;

use fs::{
    InodeNo,
    permissions::{READ, SEARCH, User},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    bucket::Bucket,
    error::{Error, Result},
    key::is_usable,
    limits::MAX_KEY_BYTES,
    names::{NameCache, NameRange},
    node::Node,
    object::Object,
};

/// The objects of a page whose records are read at a time.
const MAX_CONCURRENT_LOADS: usize = 64;

pub(crate) struct Query {
    pub(crate) prefix: String,
    /// Empty for none.
    pub(crate) delimiter: String,
    /// The page starts after this key or common prefix.
    pub(crate) after: String,
    pub(crate) max_keys: usize,
}

impl Query {
    /// The common prefix that stands for `key`, which must start with the query's prefix.
    pub(crate) fn common_prefix<'a>(&self, key: &'a str) -> Option<&'a str> {
        let start = self.prefix.len();
        let at = key[start..].find(&self.delimiter).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..start + at + self.delimiter.len()])
    }
}

#[derive(Default)]
pub(crate) struct Page {
    /// A damaged file keeps its key, or a tool that mirrors the bucket would delete its last good copy.
    pub(crate) objects: Vec<(String, Option<Object>)>,
    pub(crate) prefixes: Vec<String>,
    /// What the next page starts after, if there is one.
    pub(crate) next: Option<String>,
}

/// An entry of a page. Its key is kept beside it.
enum Item {
    Prefix,
    File { directory: Arc<Node>, ino: InodeNo },
    Directory(Box<Object>),
}

/// A directory that the walk is in.
struct Level {
    directory: Arc<Node>,
    /// The start of all keys in the directory: empty, or with a slash at the end.
    path: String,
    range: Option<Arc<NameRange>>,
}

struct Walker<'a> {
    user: &'a User,
    names: &'a NameCache,
    query: &'a Query,
    levels: Vec<Level>,
    /// All keys before these bytes are done.
    from: Vec<u8>,
    items: Vec<(String, Item)>,
    /// The directories that the items come from.
    sources: Vec<Arc<Node>>,
}

/// The first bytes after `key`.
fn after_key(key: &str) -> Vec<u8> {
    [key.as_bytes(), &[0]].concat()
}

/// The first bytes after all keys that start with `prefix`.
fn after_prefix(prefix: &str) -> Vec<u8> {
    let mut bytes = prefix.as_bytes().to_vec();
    if let Some(last) = bytes.last_mut() {
        // UTF-8 has no byte 255.
        *last += 1;
    }
    bytes
}

pub(crate) async fn list(bucket: &Bucket, names: &NameCache, query: &Query) -> Result<Page> {
    let path = query.prefix.rfind('/').map_or("", |slash| &query.prefix[..=slash]);
    let components: Vec<&str> = path.split_terminator('/').collect();
    if !components.iter().all(|name| is_usable(name)) {
        return Ok(Page::default());
    }
    let walk = bucket.walk(&components).await?;
    if walk.depth < components.len() {
        return Ok(Page::default());
    }
    walk.directory.require(&bucket.user, READ | SEARCH).await?;
    if query.max_keys == 0 {
        return Ok(Page::default());
    }
    let from = after_key(&query.after).max(query.prefix.clone().into_bytes());
    let (levels, items, sources) = (Vec::new(), Vec::new(), Vec::new());
    let mut walker = Walker { user: &bucket.user, names, query, levels, from, items, sources };
    walker.enter(walk.directory, path.to_owned()).await?;
    // One more entry shows whether there is another page.
    while walker.items.len() <= query.max_keys && !walker.levels.is_empty() {
        walker.step().await?;
    }
    let mut items = walker.items;
    let is_truncated = items.len() > query.max_keys;
    items.truncate(query.max_keys);
    let next = items.last().filter(|_| is_truncated).map(|(key, _)| key.clone());
    let page = load(&bucket.user, items).await?;
    // A directory may have been moved out of the bucket meanwhile. A deleted one shows nothing more.
    for directory in &walker.sources {
        if !directory.is_in_place().await? && directory.current_attributes().await?.nlink > 0 {
            return Err(Error::Raced);
        }
    }
    Ok(Page { next, ..page })
}

impl Walker<'_> {
    async fn enter(&mut self, directory: Arc<Node>, path: String) -> Result<()> {
        if self.from.as_slice() <= path.as_bytes()
            && let Some(object) = Object::load(Arc::clone(&directory), self.user).await?
        {
            self.add(&directory, path.clone(), Item::Directory(Box::new(object)));
        }
        self.levels.push(Level { directory, path, range: None });
        Ok(())
    }

    fn leave(&mut self) {
        if let Some(level) = self.levels.pop() {
            self.from = after_prefix(&level.path).max(std::mem::take(&mut self.from));
        }
    }

    fn add(&mut self, source: &Arc<Node>, key: String, item: Item) {
        if self.sources.last().is_none_or(|last| !Arc::ptr_eq(last, source)) {
            self.sources.push(Arc::clone(source));
        }
        self.items.push((key, item));
    }

    /// The key and the inode of the next entry in the deepest directory.
    async fn next_entry(&mut self) -> Result<Option<(String, InodeNo)>> {
        let Some(level) = self.levels.last_mut() else { return Ok(None) };
        let rest = match self.from.strip_prefix(level.path.as_bytes()) {
            Some(rest) => rest.split_inclusive(|byte| *byte == b'/').next().unwrap_or_default(),
            None if self.from.as_slice() < level.path.as_bytes() => &[],
            None => return Ok(None),
        };
        let range = match level.range.take().filter(|range| range.covers(rest)) {
            Some(range) => range,
            None => self.names.range(&level.directory, rest).await?,
        };
        let name = level.range.insert(range).first_from(rest);
        let entry = name.map(|name| (format!("{}{}", level.path, name.key), name.ino));
        Ok(entry.filter(|(key, _)| key.starts_with(&self.query.prefix)))
    }

    /// Passes one entry, or enters or leaves a directory.
    async fn step(&mut self) -> Result<()> {
        let Some((key, ino)) = self.next_entry().await? else {
            self.leave();
            return Ok(());
        };
        let Some(level) = self.levels.last() else { return Ok(()) };
        let directory = Arc::clone(&level.directory);
        let subdirectory = key[level.path.len()..].strip_suffix('/');
        if let Some(prefix) = self.query.common_prefix(&key) {
            self.from = after_prefix(prefix);
            if prefix > self.query.after.as_str() {
                self.add(&directory, prefix.to_owned(), Item::Prefix);
            }
        } else if let Some(name) = subdirectory {
            match directory.subdirectory(name).await? {
                Some(below)
                    if key.len() <= MAX_KEY_BYTES
                        && below.allows(self.user, READ | SEARCH).await? =>
                {
                    self.enter(below, key).await?;
                }
                _ => self.from = after_prefix(&key),
            }
        } else {
            self.from = after_key(&key);
            if key.len() <= MAX_KEY_BYTES {
                self.add(&directory, key, Item::File { directory: Arc::clone(&directory), ino });
            }
        }
        Ok(())
    }
}

/// Reads the attributes and the records of the files among `items`.
async fn load(user: &User, items: Vec<(String, Item)>) -> Result<Page> {
    let mut directories: Vec<(Arc<Node>, Vec<InodeNo>)> = Vec::new();
    for (_, item) in &items {
        let Item::File { directory, ino } = item else { continue };
        match directories.last_mut() {
            Some((last, inos)) if Arc::ptr_eq(last, directory) => inos.push(*ino),
            _ => directories.push((Arc::clone(directory), vec![*ino])),
        }
    }
    for (directory, inos) in &mut directories {
        directory.fs.prefetch_entries(directory.ino(), std::mem::take(inos)).await?;
    }
    let mut page = Page::default();
    let mut loads = Vec::new();
    for (key, item) in items {
        match item {
            Item::Prefix => page.prefixes.push(key),
            item => loads.push(load_object(user, key, item)),
        }
    }
    let mut loaded = stream::iter(loads).buffered(MAX_CONCURRENT_LOADS);
    while let Some(object) = loaded.try_next().await? {
        page.objects.extend(object);
    }
    Ok(page)
}

/// `None` if the file was deleted after its name was read.
async fn load_object(
    user: &User,
    key: String,
    item: Item,
) -> Result<Option<(String, Option<Object>)>> {
    let load = async || match item {
        Item::Prefix => Ok(None),
        Item::Directory(object) => Ok(Some(*object)),
        Item::File { directory, .. } => {
            let name = key.rsplit('/').next().unwrap_or_default();
            match directory.child(name).await? {
                Some(file) if file.is_file() => Object::load(file, user).await,
                _ => Ok(None),
            }
        }
    };
    match load().await {
        Err(Error::Fs(error)) if error.is_damage() => Ok(Some((key, None))),
        object => Ok(object?.map(|object| (key, Some(object)))),
    }
}
