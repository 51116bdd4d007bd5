//! The fixed newstyle handshake, in which a client learns about the export and selects it.

use std::io;

use blockstore::PAGE;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use world::Stream;

use crate::{
    device::{Access, Device},
    protocol::{
        Extensions, FIXED_NEWSTYLE, HandshakeOption, NO_ZEROES, OPTION_HEADER_BYTES, OptionReply,
        SELECT_META_CONTEXT, allocation_context, decode_option_header, export_description,
        export_info, greeting,
    },
};

/// Zeros after the reply to [`HandshakeOption::ExportName`], unless the client declines them.
const PADDING: [u8; 124] = [0; 124];

/// Returns `None` unless the client selects the export, so that requests follow.
pub(crate) async fn negotiate(
    stream: &mut dyn Stream,
    device: &Device,
) -> io::Result<Option<Extensions>> {
    stream.write_all(&greeting()).await?;
    let flags = stream.read_u32().await?;
    if flags & !u32::from(FIXED_NEWSTYLE | NO_ZEROES) != 0 {
        return Err(io::Error::other("unknown client flags"));
    }
    let padding = if flags & u32::from(NO_ZEROES) == 0 { &PADDING[..] } else { &[] };
    let description = export_description(device.size, device.access == Access::ReadWrite);
    let is_known = |name: &[u8]| name.is_empty() || name == device.name.as_bytes();
    let mut extensions = Extensions::default();
    loop {
        let (number, payload) = read_option(stream).await?;
        let reply = |kind: OptionReply, payload: &[u8]| kind.encode(number, payload);
        let ack = reply(OptionReply::Ack, &[]);
        let option = HandshakeOption::decode(number, &payload);
        // Even a selection that fails replaces the previous one.
        extensions.block_status &= number != SELECT_META_CONTEXT;
        let (bytes, is_selected) = match option {
            Some(HandshakeOption::ExportName(name)) if is_known(name) => {
                ([&description, padding].concat(), Some(true))
            }
            Some(HandshakeOption::ExportName(_)) => return Ok(None),
            Some(HandshakeOption::Abort) => (ack, Some(false)),
            Some(HandshakeOption::List) => {
                let name = device.name.as_bytes();
                let entry = [&(name.len() as u32).to_be_bytes(), name].concat();
                ([reply(OptionReply::Server, &entry), ack].concat(), None)
            }
            Some(HandshakeOption::Info(name) | HandshakeOption::Go(name)) if is_known(name) => {
                let info = export_info(&description, PAGE as u32);
                let info = info.map(|payload| reply(OptionReply::Info, &payload)).concat();
                let is_go = matches!(option, Some(HandshakeOption::Go(_)));
                ([info, ack].concat(), is_go.then_some(true))
            }
            Some(HandshakeOption::StructuredReplies) => {
                extensions.structured_replies = true;
                (ack, None)
            }
            Some(HandshakeOption::MetaContext { selects: true, .. })
                if !extensions.structured_replies =>
            {
                (reply(OptionReply::Invalid, b"negotiate structured replies first"), None)
            }
            Some(HandshakeOption::MetaContext { export, selects, matches_allocation })
                if is_known(export) =>
            {
                let is_found = matches_allocation && device.allocation.is_some();
                extensions.block_status |= is_found && selects;
                let context = reply(OptionReply::MetaContext, &allocation_context(selects));
                (if is_found { [context, ack].concat() } else { ack }, None)
            }
            Some(
                HandshakeOption::Info(_)
                | HandshakeOption::Go(_)
                | HandshakeOption::MetaContext { .. },
            ) => {
                let message = format!("this server exports only {}", device.name);
                (reply(OptionReply::UnknownExport, message.as_bytes()), None)
            }
            Some(HandshakeOption::Unsupported) => (reply(OptionReply::Unsupported, &[]), None),
            None => (reply(OptionReply::Invalid, &[]), None),
        };
        stream.write_all(&bytes).await?;
        if let Some(is_selected) = is_selected {
            return Ok(is_selected.then_some(extensions));
        }
    }
}

async fn read_option(stream: &mut dyn Stream) -> io::Result<(u32, Vec<u8>)> {
    let mut header = [0; OPTION_HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let (number, length) =
        decode_option_header(&header).ok_or_else(|| io::Error::other("malformed option"))?;
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload).await?;
    Ok((number, payload))
}
