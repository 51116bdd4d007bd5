//! Reads the records of one piece during planning, with the decoding that map tasks use.

use std::sync::Arc;

use tokio::sync::mpsc;
use world::World;

use super::{
    options::ReadOptions,
    read::{ReadEvent, Reader},
    record::ParsedRecord,
};
use crate::{data::files::Files, error::Error, proto::Piece};

/// Passes the records in the first `limit` decoded bytes of `piece` to `visit`. Returns the number
/// of decoded bytes read.
pub(crate) async fn scan(
    (world, files): (&World, &Arc<dyn Files>),
    options: &ReadOptions,
    (piece, limit): (&Piece, u64),
    mut visit: impl FnMut(ParsedRecord<'_>) -> Result<(), Error>,
) -> Result<u64, Error> {
    let (to, mut inbox) = mpsc::channel(1);
    let reader = Reader {
        world: world.clone(),
        files: files.clone(),
        options: options.clone(),
        pieces: vec![piece.clone()],
        to,
        read: Arc::default(),
        recorder: None,
    };
    let parsing = async move {
        let (mut parser, mut length) = (options.parser(piece), 0);
        while length < limit
            && let Some(event) = inbox.recv().await
        {
            match event? {
                ReadEvent::Open(..) => {}
                ReadEvent::End => parser.end_here(),
                ReadEvent::Bytes(parts) => {
                    for part in parts {
                        let part = &part[..(part.len() as u64).min(limit - length) as usize];
                        length += part.len() as u64;
                        parser.feed(part, &mut visit)?;
                    }
                }
                ReadEvent::Close => return parser.finish(&mut visit).map(|()| length),
            }
        }
        Ok(length)
    };
    tokio::join!(reader.run(), parsing).1
}
