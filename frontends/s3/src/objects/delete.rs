//! DELETE of one object, and of many.

use s3s::{S3Error, S3Request, S3Response, dto};

use super::{Objects, check_version};
use crate::{
    bucket::Bucket,
    conditions::Conditions,
    error::{Code, Error, Result, reply},
    key::Key,
    limits::MAX_KEYS,
};

pub(super) async fn delete_object(
    objects: &Objects,
    request: S3Request<dto::DeleteObjectInput>,
) -> Result<S3Response<dto::DeleteObjectOutput>> {
    let bucket = objects.writer(&request)?.bucket(&request.input.bucket).await?;
    let input = request.input;
    check_version(input.version_id.as_deref())?;
    let key = Key::parse(&input.key)?;
    let conditions = Conditions {
        modified_at: input.if_match_last_modified_time,
        size: input.if_match_size,
        ..Conditions::of_target(&request.headers)
    };
    let own = bucket.clone();
    bucket.change_durably(async move { own.delete(&key, &conditions).await }).await?;
    Ok(S3Response::new(dto::DeleteObjectOutput::default()))
}

pub(super) async fn delete_objects(
    objects: &Objects,
    request: S3Request<dto::DeleteObjectsInput>,
) -> Result<S3Response<dto::DeleteObjectsOutput>> {
    let bucket = objects.writer(&request)?.bucket(&request.input.bucket).await?;
    let delete = request.input.delete;
    if delete.objects.len() > MAX_KEYS {
        return Err(reply(Code::MalformedXML, "One request deletes at most 1000 keys."));
    }
    Ok(S3Response::new(bucket.change_durably(delete_all(bucket.clone(), delete)).await?))
}

async fn delete_all(bucket: Bucket, delete: dto::Delete) -> Result<dto::DeleteObjectsOutput> {
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    for object in delete.objects {
        let outcome = delete_one(&bucket, &object).await.map_err(S3Error::from);
        let (key, version_id) = (Some(object.key), object.version_id);
        match outcome {
            Ok(()) if delete.quiet == Some(true) => {}
            Ok(()) => deleted.push(dto::DeletedObject { key, version_id, ..Default::default() }),
            // Each further key would wait as long.
            Err(error) if *error.code() == Code::ServiceUnavailable => {
                return Err(Error::Reply(error));
            }
            Err(error) => errors.push(dto::Error {
                code: Some(error.code().as_str().to_owned()),
                message: error.message().map(str::to_owned),
                key,
                version_id,
            }),
        }
    }
    Ok(dto::DeleteObjectsOutput {
        deleted: Some(deleted),
        errors: Some(errors),
        request_charged: None,
    })
}

async fn delete_one(bucket: &Bucket, object: &dto::ObjectIdentifier) -> Result<()> {
    check_version(object.version_id.as_deref())?;
    let conditions = Conditions {
        if_match: object.e_tag.as_ref().map(|etag| etag.value().to_owned()),
        modified_at: object.last_modified_time.clone(),
        size: object.size,
        ..Conditions::default()
    };
    bucket.delete(&Key::parse(&object.key)?, &conditions).await
}
