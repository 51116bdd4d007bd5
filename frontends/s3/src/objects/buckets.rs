//! Buckets, which are the directories at the top of the volume.

use fs::permissions::{READ, SEARCH, WRITE};
use s3s::{S3Request, S3Response, dto};
use world::Wall;

use super::{Context, Objects, owner};
use crate::{
    bucket::could_widen_access,
    cleanup::clean_area,
    error::{Code, Error, Result, reply, retry},
    key::{UPLOADS, is_bucket_name},
    node::{Node, is_same_version},
    object::timestamp,
    upload::UploadArea,
};

/// The buckets in one page.
const MAX_BUCKETS: usize = 10_000;

pub(super) async fn list_buckets(
    objects: &Objects,
    request: S3Request<dto::ListBucketsInput>,
) -> Result<S3Response<dto::ListBucketsOutput>> {
    let Context { fs, identity, .. } = objects.reader(&request)?;
    let input = request.input;
    let root = Node::root(&fs).await?;
    let wanted = if identity.buckets.is_empty() { READ | SEARCH } else { SEARCH };
    root.require(&identity.user, wanted).await?;
    let max = input.max_buckets.and_then(|max| usize::try_from(max).ok());
    let max = max.unwrap_or(MAX_BUCKETS).clamp(1, MAX_BUCKETS);
    let mut buckets: Vec<dto::Bucket> = Vec::new();
    let mut continuation_token = None;
    for name in root.names(is_bucket_name).await? {
        // XML cannot hold most control characters, and this listing has no other encoding.
        if !identity.may_use(&name)
            || name.contains(char::is_control)
            || !name.starts_with(input.prefix.as_deref().unwrap_or_default())
            || Some(&name) <= input.continuation_token.as_ref()
        {
            continue;
        }
        let Some(directory) = root.subdirectory(&name).await? else { continue };
        if buckets.len() == max {
            continuation_token = buckets.last().and_then(|last| last.name.clone());
            break;
        }
        buckets.push(dto::Bucket {
            bucket_arn: None,
            bucket_region: Some(objects.options.region.clone()),
            creation_date: Some(timestamp(fs.statx(directory.ino()).await?.btime)),
            name: Some(name),
        });
    }
    Ok(S3Response::new(dto::ListBucketsOutput {
        buckets: Some(buckets),
        continuation_token,
        owner: Some(owner(identity.user.uid)),
        prefix: input.prefix,
    }))
}

pub(super) async fn create_bucket(
    objects: &Objects,
    request: S3Request<dto::CreateBucketInput>,
) -> Result<S3Response<dto::CreateBucketOutput>> {
    let context = objects.writer(&request)?;
    let name = &request.input.bucket;
    retry(|| try_create(&context, name)).await?;
    context.fs.sync_metadata().await?;
    // `s3s` writes only ASCII, but an existing directory can have any name.
    let location = http::HeaderValue::from_bytes(format!("/{name}").as_bytes());
    let headers = location.into_iter().map(|value| (http::header::LOCATION, value)).collect();
    Ok(S3Response::with_headers(dto::CreateBucketOutput::default(), headers))
}

/// Succeeds if the user can already write in the bucket: many tools create it before each upload.
async fn try_create(context: &Context, name: &str) -> Result<()> {
    let user = &context.identity.user;
    let root = context.root_for(name).await?;
    if let Some(existing) = root.child(name).await? {
        if existing.is_directory() && existing.allows(user, WRITE | SEARCH).await? {
            return Ok(());
        }
        return Err(reply(Code::BucketAlreadyExists, "A directory or a file has this name."));
    }
    if !s3s::path::check_bucket_name(name) || name.contains(".-") || name.contains("-.") {
        let message = "The name of a new bucket has 3 to 63 lowercase letters, digits, dots and \
                       hyphens, and is a valid host name.";
        return Err(reply(Code::InvalidBucketName, message));
    }
    root.require(user, WRITE).await?;
    root.make_directory(&root, name, 0o777, user.caller()).await.map(drop)
}

pub(super) async fn head_bucket(
    objects: &Objects,
    request: S3Request<dto::HeadBucketInput>,
) -> Result<S3Response<dto::HeadBucketOutput>> {
    let bucket = objects.reader(&request)?.bucket(&request.input.bucket).await?;
    bucket.root.require(&bucket.user, SEARCH).await?;
    let bucket_region = Some(objects.options.region.clone());
    Ok(S3Response::new(dto::HeadBucketOutput { bucket_region, ..Default::default() }))
}

pub(super) async fn delete_bucket(
    objects: &Objects,
    request: S3Request<dto::DeleteBucketInput>,
) -> Result<S3Response<dto::DeleteBucketOutput>> {
    let context = objects.writer(&request)?;
    retry(|| try_delete(&context, &request.input.bucket)).await?;
    context.fs.sync_metadata().await?;
    Ok(S3Response::new(dto::DeleteBucketOutput::default()))
}

async fn try_delete(context: &Context, name: &str) -> Result<()> {
    let bucket = context.bucket(name).await?;
    let directory = &bucket.root;
    directory.require_removal(&bucket.user).await?;
    // The first two entries are `.` and `..`.
    let entries = context.fs.readdir(directory.ino(), 0, 4, false).await?;
    let has_only_uploads = matches!(&entries[..], [_, _, only] if only.name == UPLOADS);
    if entries.len() > 2 && !has_only_uploads {
        return Err(not_empty());
    }
    if could_widen_access(directory, &directory.attributes, &bucket.user).await? {
        let message = "The bucket has permissions of its own, which a new bucket would not have. \
                       Remove it through a mount.";
        return Err(reply(Code::AccessDenied, message));
    }
    // Unfinished uploads go with a bucket that holds nothing else.
    if has_only_uploads
        && directory.allows(&bucket.user, WRITE | SEARCH).await?
        && let Some(area) = UploadArea::of(directory).await?
    {
        clean_area(&area, Wall { seconds: i64::MAX, nanos: 0 }).await?;
    }
    let root = Node::root(&context.fs).await?;
    match directory.remove_if(&root, |now| is_same_version(&directory.attributes, now)).await {
        Err(Error::Fs(fs::Error::NotEmpty)) => Err(not_empty()),
        removed => removed,
    }
}

fn not_empty() -> Error {
    reply(
        Code::BucketNotEmpty,
        "The bucket has objects, or entries that only a mount shows, such as symbolic links.",
    )
}

pub(super) async fn get_bucket_location(
    objects: &Objects,
    request: S3Request<dto::GetBucketLocationInput>,
) -> Result<S3Response<dto::GetBucketLocationOutput>> {
    objects.reader(&request)?.bucket(&request.input.bucket).await?;
    // The protocol reports its first region as none.
    let region = Some(objects.options.region.clone()).filter(|region| region != "us-east-1");
    Ok(S3Response::new(dto::GetBucketLocationOutput {
        location_constraint: region.map(Into::into),
    }))
}

/// Versioning was never enabled.
pub(super) async fn get_bucket_versioning(
    objects: &Objects,
    request: S3Request<dto::GetBucketVersioningInput>,
) -> Result<S3Response<dto::GetBucketVersioningOutput>> {
    objects.reader(&request)?.bucket(&request.input.bucket).await?;
    Ok(S3Response::new(dto::GetBucketVersioningOutput::default()))
}
