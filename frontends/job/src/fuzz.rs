//! The decoder of the requests that local users send to the job proxy, for fuzzing.

use mapreduce::JobSpec;
use world::fuzz::Decoder;

use crate::proxy::protocol::{Query, Request, read_request, write_line};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[Decoder {
    name: "proxy request",
    decode: |input| read_request(input).ok().map(drop),
    samples: requests,
}];

fn requests() -> Vec<Vec<u8>> {
    let uploads = vec![("script".to_owned(), 3)];
    let submit = Request::Submit { spec: Box::new(JobSpec::default()), uploads };
    let encode = |request: Request| {
        let mut bytes = Vec::new();
        write_line(&mut bytes, &request).ok().map(|()| [bytes, b"cat".to_vec()].concat())
    };
    [submit, Request::Query(Query::Kill("1f".to_owned()))].into_iter().filter_map(encode).collect()
}
