//! The operations that the gateway implements. `s3s` answers all others with `NotImplemented`.

use async_trait::async_trait;
use http::HeaderMap;
use s3s::{S3, S3Request, S3Response, S3Result, TrailingHeaders, dto};

use super::{Objects, buckets, copy, delete, get, list, multipart, put};

/// The parts of a request that travel past `s3s` in its extensions. So does a [`dto::CopySource`].
#[derive(Clone)]
pub(crate) struct Unparsed {
    pub(crate) headers: HeaderMap,
    pub(crate) trailers: Option<TrailingHeaders>,
}

fn restore<T>(mut request: S3Request<T>) -> S3Request<T> {
    if let Some(Unparsed { headers, trailers }) = request.extensions.remove() {
        request.headers.extend(headers);
        request.trailing_headers = trailers;
    }
    request
}

#[async_trait]
impl S3 for Objects {
    async fn list_buckets(
        &self,
        request: S3Request<dto::ListBucketsInput>,
    ) -> S3Result<S3Response<dto::ListBucketsOutput>> {
        Ok(buckets::list_buckets(self, restore(request)).await?)
    }

    async fn create_bucket(
        &self,
        request: S3Request<dto::CreateBucketInput>,
    ) -> S3Result<S3Response<dto::CreateBucketOutput>> {
        Ok(buckets::create_bucket(self, restore(request)).await?)
    }

    async fn head_bucket(
        &self,
        request: S3Request<dto::HeadBucketInput>,
    ) -> S3Result<S3Response<dto::HeadBucketOutput>> {
        Ok(buckets::head_bucket(self, restore(request)).await?)
    }

    async fn delete_bucket(
        &self,
        request: S3Request<dto::DeleteBucketInput>,
    ) -> S3Result<S3Response<dto::DeleteBucketOutput>> {
        Ok(buckets::delete_bucket(self, restore(request)).await?)
    }

    async fn get_bucket_location(
        &self,
        request: S3Request<dto::GetBucketLocationInput>,
    ) -> S3Result<S3Response<dto::GetBucketLocationOutput>> {
        Ok(buckets::get_bucket_location(self, restore(request)).await?)
    }

    async fn get_bucket_versioning(
        &self,
        request: S3Request<dto::GetBucketVersioningInput>,
    ) -> S3Result<S3Response<dto::GetBucketVersioningOutput>> {
        Ok(buckets::get_bucket_versioning(self, restore(request)).await?)
    }

    async fn get_object(
        &self,
        request: S3Request<dto::GetObjectInput>,
    ) -> S3Result<S3Response<dto::GetObjectOutput>> {
        Ok(get::get_object(self, restore(request)).await?)
    }

    async fn head_object(
        &self,
        request: S3Request<dto::HeadObjectInput>,
    ) -> S3Result<S3Response<dto::HeadObjectOutput>> {
        Ok(get::head_object(self, restore(request)).await?)
    }

    async fn get_object_attributes(
        &self,
        request: S3Request<dto::GetObjectAttributesInput>,
    ) -> S3Result<S3Response<dto::GetObjectAttributesOutput>> {
        Ok(get::get_object_attributes(self, restore(request)).await?)
    }

    async fn get_object_tagging(
        &self,
        request: S3Request<dto::GetObjectTaggingInput>,
    ) -> S3Result<S3Response<dto::GetObjectTaggingOutput>> {
        Ok(get::get_object_tagging(self, restore(request)).await?)
    }

    async fn put_object(
        &self,
        request: S3Request<dto::PutObjectInput>,
    ) -> S3Result<S3Response<dto::PutObjectOutput>> {
        Ok(put::put_object(self, restore(request)).await?)
    }

    async fn upload_part(
        &self,
        request: S3Request<dto::UploadPartInput>,
    ) -> S3Result<S3Response<dto::UploadPartOutput>> {
        Ok(put::upload_part(self, restore(request)).await?)
    }

    async fn copy_object(
        &self,
        mut request: S3Request<dto::CopyObjectInput>,
    ) -> S3Result<S3Response<dto::CopyObjectOutput>> {
        if let Some(source) = request.extensions.remove() {
            request.input.copy_source = source;
        }
        Ok(copy::copy_object(self, restore(request)).await?)
    }

    async fn upload_part_copy(
        &self,
        mut request: S3Request<dto::UploadPartCopyInput>,
    ) -> S3Result<S3Response<dto::UploadPartCopyOutput>> {
        if let Some(source) = request.extensions.remove() {
            request.input.copy_source = source;
        }
        Ok(copy::upload_part_copy(self, restore(request)).await?)
    }

    async fn delete_object(
        &self,
        request: S3Request<dto::DeleteObjectInput>,
    ) -> S3Result<S3Response<dto::DeleteObjectOutput>> {
        Ok(delete::delete_object(self, restore(request)).await?)
    }

    async fn delete_objects(
        &self,
        request: S3Request<dto::DeleteObjectsInput>,
    ) -> S3Result<S3Response<dto::DeleteObjectsOutput>> {
        Ok(delete::delete_objects(self, restore(request)).await?)
    }

    async fn list_objects(
        &self,
        request: S3Request<dto::ListObjectsInput>,
    ) -> S3Result<S3Response<dto::ListObjectsOutput>> {
        Ok(list::list_objects(self, restore(request)).await?)
    }

    async fn list_objects_v2(
        &self,
        request: S3Request<dto::ListObjectsV2Input>,
    ) -> S3Result<S3Response<dto::ListObjectsV2Output>> {
        Ok(list::list_objects_v2(self, restore(request)).await?)
    }

    async fn list_object_versions(
        &self,
        request: S3Request<dto::ListObjectVersionsInput>,
    ) -> S3Result<S3Response<dto::ListObjectVersionsOutput>> {
        Ok(list::list_object_versions(self, restore(request)).await?)
    }

    async fn create_multipart_upload(
        &self,
        request: S3Request<dto::CreateMultipartUploadInput>,
    ) -> S3Result<S3Response<dto::CreateMultipartUploadOutput>> {
        Ok(multipart::create_multipart_upload(self, restore(request)).await?)
    }

    async fn complete_multipart_upload(
        &self,
        request: S3Request<dto::CompleteMultipartUploadInput>,
    ) -> S3Result<S3Response<dto::CompleteMultipartUploadOutput>> {
        Ok(multipart::complete_multipart_upload(self, restore(request)).await?)
    }

    async fn abort_multipart_upload(
        &self,
        request: S3Request<dto::AbortMultipartUploadInput>,
    ) -> S3Result<S3Response<dto::AbortMultipartUploadOutput>> {
        Ok(multipart::abort_multipart_upload(self, restore(request)).await?)
    }

    async fn list_parts(
        &self,
        request: S3Request<dto::ListPartsInput>,
    ) -> S3Result<S3Response<dto::ListPartsOutput>> {
        Ok(multipart::list_parts(self, restore(request)).await?)
    }

    async fn list_multipart_uploads(
        &self,
        request: S3Request<dto::ListMultipartUploadsInput>,
    ) -> S3Result<S3Response<dto::ListMultipartUploadsOutput>> {
        Ok(multipart::list_multipart_uploads(self, restore(request)).await?)
    }
}
