//! Calls any gRPC method with a hand-built message, and lists what the `.proto` files declare.

use std::{collections::BTreeSet, error::Error as _, fs, path::Path};

use bytes::{Buf as _, BufMut as _};
use tonic::{
    Code, Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use super::callers::{Caller, Outcome, classify};

/// An encoded protobuf message. Fields that are not added have their default values.
#[derive(Clone, Default)]
pub(super) struct Message(pub(super) Vec<u8>);

impl Message {
    fn varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.push(value.to_le_bytes()[0]);
        self
    }

    /// A message with one integer field.
    pub(super) fn number(field: u64, value: u64) -> Self {
        Self::default().varint(field << 3).varint(value)
    }

    /// A message with one message field.
    pub(super) fn nested(field: u64, value: Self) -> Self {
        Self::default().varint(field << 3 | 2).varint(value.0.len() as u64).and(value)
    }

    /// Adds the fields of `other`.
    pub(super) fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }
}

/// Sends a [`Message`] and discards the replies.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Message;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Message;
    type Error = Status;

    fn encode(&mut self, message: Message, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message.0);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        buffer.advance(buffer.remaining());
        Ok(Some(()))
    }
}

/// Calls `method`, which is `package.Service/Method`. With one request message, all four kinds of
/// method look the same until the response headers.
pub(super) async fn call(
    caller: &Caller,
    channel: &wire::Channel,
    method: &str,
    message: Message,
) -> Outcome {
    let mut grpc = Grpc::new(channel.clone());
    let call = async {
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let path = format!("/{method}").parse().unwrap();
        grpc.server_streaming(Request::new(message), path, RawCodec).await.map(drop)
    };
    let Err(status) = caller.world.until(caller.deadline(), call).await.unwrap() else {
        return Ok(());
    };
    assert_ne!(status.code(), Code::Unimplemented, "{method}: {status}");
    let is_from_transport = status.source().is_some();
    if status.code() == Code::PermissionDenied
        || (is_from_transport && !caller.has_valid_certificate())
    {
        return Err(status.to_string());
    }
    classify(caller, &status.into())
}

/// The words of each `.proto` file in the workspace, without comments and punctuation.
fn proto_files() -> Vec<Vec<String>> {
    let entries =
        |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    // A crate is in the root, or in a folder of the root.
    let crates = entries(Path::new("..")).flat_map(|dir| entries(&dir).chain([dir]));
    // The CSI driver listens only on local sockets, which their file modes protect.
    let crates = crates.filter(|dir| !dir.ends_with("frontends/csi"));
    let files = crates.flat_map(|dir| entries(&dir.join("proto")));
    let words = |text: String| {
        let code = text.lines().flat_map(|line| line.split("//").take(1));
        let words = code.flat_map(|line| line.split([' ', ';', '(', ')', '{']));
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    files.map(|file| words(fs::read_to_string(file).unwrap())).collect()
}

/// Every RPC of the cluster's network, as `package.Service/Method`.
pub(super) fn declared_methods() -> BTreeSet<String> {
    let mut methods = BTreeSet::new();
    for words in proto_files() {
        let (mut package, mut service) = ("", "");
        for pair in words.windows(2) {
            match pair[0].as_str() {
                "package" => package = &pair[1],
                "service" => service = &pair[1],
                "rpc" => drop(methods.insert(format!("{package}.{service}/{}", pair[1]))),
                _ => {}
            }
        }
    }
    methods
}

/// The requests of the volume map, which share one RPC: the names in the `oneof` of its `Ask`.
pub(super) fn declared_map_requests() -> BTreeSet<String> {
    let is_block_store = |words: &Vec<String>| words.iter().any(|it| it == "plumeria.blockstore");
    let words = proto_files().into_iter().find(is_block_store).unwrap();
    let start = words.windows(2).position(|pair| pair == ["message", "Ask"]).unwrap();
    let oneof = words[start..].iter().skip_while(|word| *word != "oneof");
    let fields: Vec<&String> = oneof.take_while(|word| *word != "}").collect();
    fields.windows(2).filter(|pair| pair[1] == "=").map(|pair| pair[0].clone()).collect()
}
