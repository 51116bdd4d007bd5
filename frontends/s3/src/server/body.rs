//! The body of a request, with limits on the client's pace and on the size of its chunks.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use super::{chunks::Chunks, pace::Pace};

pub(super) struct RequestBody {
    incoming: Incoming,
    pace: Pace,
    /// Set if the body has the encoding `aws-chunked`.
    chunks: Option<Chunks>,
    /// The output of `chunks` that has not been returned yet.
    ready: VecDeque<Bytes>,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming, headers: &HeaderMap, pace: Pace) -> Self {
        let payload = headers.get(s3s::header::X_AMZ_CONTENT_SHA256);
        let encoding = payload.and_then(|value| value.as_bytes().strip_prefix(b"STREAMING-"));
        let chunks = encoding.map(|encoding| Chunks::new(!encoding.starts_with(b"UNSIGNED-")));
        Self { incoming, pace, chunks, ready: VecDeque::new() }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Self { incoming, pace, chunks, ready } = self.get_mut();
        loop {
            if let Some(data) = ready.pop_front() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            let frame = match Pin::new(&mut *incoming).poll_frame(context) {
                Poll::Pending => return pace.poll_timeout(context).map(|error| Some(Err(error))),
                Poll::Ready(Some(frame)) => frame.map_err(io::Error::other)?,
                Poll::Ready(None) => {
                    return Poll::Ready(chunks.take().and_then(|it| it.finish().err()).map(Err));
                }
            };
            // HTTP's own trailers have no meaning in S3.
            let Ok(data) = frame.into_data() else { continue };
            pace.advance(data.len());
            match chunks {
                Some(chunks) => chunks.push(data, ready)?,
                None => return Poll::Ready(Some(Ok(Frame::data(data)))),
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        if self.chunks.is_some() { SizeHint::default() } else { self.incoming.size_hint() }
    }
}
