//! Multipart uploads in the file system.
//!
//! An upload is the directory `.plumeria-uploads/ID` with one file for each part, so any gateway can
//! continue it. It lies at the top of the bucket, or at the top of a quota within the bucket if the
//! key is below one. The parts therefore count against the same quota as the object.

mod complete;
mod end;
mod turns;

use std::sync::Arc;

use fs::{Caller, EntryChange, Fs, InodeNo, permissions::SEARCH};
use world::Wall;

pub(crate) use self::{
    complete::{Completion, WantedPart},
    turns::Turns,
};
use crate::{
    bucket::Bucket,
    conditions::Conditions,
    error::{Code, Error, Result, reply, retry},
    key::{Key, UPLOADS},
    limits::MAX_PARTS,
    node::Node,
    object::Object,
    record::{self, ATTRIBUTE, UploadRecord},
    writer::NewFile,
};

fn no_such_upload() -> Error {
    reply(Code::NoSuchUpload, "The upload does not exist. It may be completed, aborted or expired.")
}

/// An ID is the time of its creation and a random number, in 32 hexadecimal digits.
fn is_upload_id(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_part_name(name: &str) -> bool {
    name.len() == 5 && name.bytes().all(|byte| byte.is_ascii_digit())
}

fn part_name(number: u32) -> String {
    format!("{number:05}")
}

pub(crate) fn part_number(number: i32) -> Result<u32> {
    let number = u32::try_from(number).ok().filter(|it| (1..=MAX_PARTS).contains(it));
    number.ok_or_else(|| reply(Code::InvalidArgument, "Part numbers range from 1 to 10000."))
}

/// The directory that holds the uploads of a bucket or of a quota.
pub(crate) struct UploadArea(Arc<Node>);

impl UploadArea {
    /// The area in the directory `home`, if it has one.
    pub(crate) async fn of(home: &Arc<Node>) -> Result<Option<Self>> {
        Ok(home.subdirectory(UPLOADS).await?.map(Self))
    }

    /// The areas at the top of the quotas that lie within the directory `top`.
    pub(crate) async fn of_quotas(fs: &Arc<Fs>, top: InodeNo) -> Result<Vec<Self>> {
        let mut areas = Vec::new();
        for root in fs.quota_roots().await? {
            if root != top
                && let Some(home) = Node::directory(fs, root).await?
                && let Some(area) = Self::of(&home).await?
                && is_within(fs, top, root).await?
            {
                areas.push(area);
            }
        }
        Ok(areas)
    }

    pub(crate) async fn ids(&self) -> Result<Vec<String>> {
        self.0.names(is_upload_id).await
    }

    /// The directory of the upload `id`. A gateway may have died before it wrote the record.
    pub(crate) async fn directory(&self, id: &str) -> Result<Option<Arc<Node>>> {
        self.0.subdirectory(id).await
    }

    pub(crate) async fn upload(&self, id: &str) -> Result<Option<Upload>> {
        let Some(directory) = self.directory(id).await? else { return Ok(None) };
        let record = directory.xattr(ATTRIBUTE).await?;
        let record = record.and_then(|bytes| UploadRecord::decode(&bytes));
        Ok(record.map(|record| Upload { directory, record }))
    }

    /// Removes the area if it has no uploads, so that mounts see it only while it is in use.
    pub(crate) async fn remove_if_empty(&self) -> Result<()> {
        if let Some(home) = &self.0.parent
            && self.0.is_empty().await?
        {
            self.0.try_remove(home).await?;
        }
        Ok(())
    }
}

async fn is_within(fs: &Fs, top: InodeNo, mut directory: InodeNo) -> Result<bool> {
    while directory != top && directory != InodeNo::ROOT {
        directory = fs.lookup_parent(directory).await?.attributes.ino;
        fs.forget(directory, 1);
    }
    Ok(directory == top)
}

/// Removes the directory of an upload with its parts. Files that are no parts stay, and so does the
/// directory then. Returns whether it is gone.
pub(crate) async fn remove_upload(directory: &Arc<Node>) -> Result<bool> {
    let Some(area) = &directory.parent else { return Ok(false) };
    // A part that arrives meanwhile needs another round.
    let mut has_progressed = true;
    while has_progressed && !directory.try_remove(area).await? {
        has_progressed = false;
        for name in directory.names(is_part_name).await? {
            let part = directory.child(&name).await?;
            if let Some(part) = part.filter(|it| it.attributes.uid == directory.attributes.uid) {
                has_progressed |= part.try_remove(area).await?;
            }
        }
    }
    UploadArea(Arc::clone(area)).remove_if_empty().await?;
    Ok(!directory.is_in_place().await?)
}

pub(crate) struct Upload {
    pub(crate) directory: Arc<Node>,
    pub(crate) record: UploadRecord,
}

impl Upload {
    /// Starts an upload durably, and returns its ID.
    pub(crate) async fn create(
        bucket: &Bucket,
        key: &Key,
        record: &UploadRecord,
    ) -> Result<String> {
        let Wall { seconds, nanos } = bucket.world.clock.wall();
        let random = bucket.world.rng().next_u64() >> 8;
        let id = format!("{:010x}{nanos:08x}{random:014x}", seconds.clamp(0, (1 << 40) - 1));
        retry(|| Self::try_create(bucket, key, record, &id)).await?;
        bucket.root.fs.sync_metadata().await?;
        Ok(id)
    }

    async fn try_create(bucket: &Bucket, key: &Key, record: &UploadRecord, id: &str) -> Result<()> {
        let top = &bucket.root;
        let deepest = bucket.check_store(key, &Conditions::default()).await?;
        let quota = top.fs.quota_root(deepest.ino()).await?;
        let home = deepest.ancestors().find(|it| it.ino() == top.ino() || Some(it.ino()) == quota);
        let home = home.ok_or(Error::Raced)?;
        let area = match home.child(UPLOADS).await? {
            Some(area) if area.is_directory() => area,
            Some(_) => {
                let message = format!("A file named {UPLOADS} is in the way. Remove it.");
                return Err(reply(Code::InvalidRequest, message));
            }
            None => {
                let owner = Caller { uid: home.attributes.uid, gid: home.attributes.gid, umask: 0 };
                home.make_directory(top, UPLOADS, 0o755, owner).await?
            }
        };
        let owner = Caller { umask: 0, ..bucket.user.caller() };
        let directory = area.make_directory(top, id, 0o700, owner).await?;
        Ok(directory.put_xattr(ATTRIBUTE, Some(&record::encode(record))).await?)
    }

    /// Opens the upload `id` of `key`. It belongs to the user who started it.
    pub(crate) async fn open(bucket: &Bucket, key: &Key, id: &str) -> Result<Self> {
        if !is_upload_id(id) {
            return Err(no_such_upload());
        }
        bucket.root.require(&bucket.user, SEARCH).await?;
        // A quota may have been set or removed since the start, so each directory is a candidate.
        let deepest = bucket.walk(&key.directories()).await?.directory;
        for home in deepest.ancestors() {
            if let Some(area) = UploadArea::of(&home).await?
                && let Some(upload) = area.upload(id).await?
                && upload.record.key == key.as_str()
            {
                if !upload.is_usable_by(bucket) {
                    return Err(reply(Code::AccessDenied, "The upload belongs to another user."));
                }
                return Ok(upload);
            }
            if home.ino() == bucket.root.ino() {
                break;
            }
        }
        Err(no_such_upload())
    }

    pub(crate) fn is_usable_by(&self, bucket: &Bucket) -> bool {
        [0, self.directory.attributes.uid].contains(&bucket.user.uid)
    }

    pub(crate) fn id(&self) -> &str {
        &self.directory.name
    }

    pub(crate) fn initiated(&self) -> Wall {
        let seconds = self.id().get(..10).and_then(|it| i64::from_str_radix(it, 16).ok());
        Wall { seconds: seconds.unwrap_or_default(), nanos: 0 }
    }

    pub(crate) async fn new_part(&self, bucket: &Bucket) -> Result<NewFile> {
        let owner = &self.directory.attributes;
        let owner = Caller { uid: owner.uid, gid: owner.gid, umask: 0 };
        let file = self.directory.create_unnamed(0o600, owner).await;
        Ok(NewFile::new(
            &bucket.world,
            file.map_err(|error| as_gone(error.into()))?,
            self.directory.id(),
        ))
    }

    /// Makes the finished `file` the part `number`, atomically and durably.
    pub(crate) async fn store_part(&self, bucket: &Bucket, number: u32, file: &Node) -> Result<()> {
        let (name, link) = (part_name(number), EntryChange::Link(file.ino()));
        self.directory.change(&bucket.root, &name, link, |_| true).await.map_err(as_gone)?;
        Ok(file.fs.sync_metadata().await?)
    }

    /// The numbers of the parts, in order.
    pub(crate) async fn part_numbers(&self) -> Result<Vec<u32>> {
        let names = self.directory.names(is_part_name).await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    pub(crate) async fn part(&self, bucket: &Bucket, number: u32) -> Result<Option<Object>> {
        match self.directory.child(&part_name(number)).await? {
            Some(file) if file.is_file() => Object::load(file, &bucket.user).await,
            _ => Ok(None),
        }
    }
}

fn as_gone(error: Error) -> Error {
    if matches!(error, Error::Raced) { no_such_upload() } else { error }
}
