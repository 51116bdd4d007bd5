//! The messages of the NBD protocol. All integers are big-endian.

use bytes::{Buf as _, BufMut as _, Bytes};

/// The largest payload of a read or a write.
pub(crate) const MAX_PAYLOAD: u32 = 32 << 20;
/// The largest payload of an option: a name of 4,096 bytes and some requests for information.
const MAX_OPTION_BYTES: u32 = 8192;
pub(crate) const OPTION_HEADER_BYTES: usize = 16;
pub(crate) const REQUEST_BYTES: usize = 28;

pub(crate) const OPTION_MAGIC: u64 = u64::from_be_bytes(*b"IHAVEOPT");
const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
pub(crate) const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
const STRUCTURED_REPLY_MAGIC: u32 = 0x668e_33ef;

/// Handshake flags, of the server and of the client.
pub(crate) const FIXED_NEWSTYLE: u16 = 1;
pub(crate) const NO_ZEROES: u16 = 2;

/// The number of the option that selects metadata contexts.
pub(crate) const SELECT_META_CONTEXT: u32 = 10;

const COMMAND_FUA: u16 = 1;
const COMMAND_NO_HOLE: u16 = 2;
const COMMAND_ONE_EXTENT: u16 = 8;

/// The one metadata context, which tells holes from data, and the ID that this server gives it.
const ALLOCATION: &[u8] = b"base:allocation";
const ALLOCATION_ID: u32 = 1;
/// The size of an [`Extent`] in a reply.
pub(crate) const EXTENT_BYTES: u32 = 8;

/// What a client has asked for in the handshake.
#[derive(Clone, Copy, Default)]
pub(crate) struct Extensions {
    pub structured_replies: bool,
    pub block_status: bool,
}

/// An option of the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HandshakeOption<'a> {
    /// Selects an export in the old way, which has no error reply.
    ExportName(&'a [u8]),
    Abort,
    List,
    /// Describes an export.
    Info(&'a [u8]),
    /// Describes and selects an export.
    Go(&'a [u8]),
    StructuredReplies,
    /// Lists the metadata contexts of an export that match a query, or selects them.
    MetaContext {
        export: &'a [u8],
        selects: bool,
        matches_allocation: bool,
    },
    Unsupported,
}

/// The type of a reply to an option.
#[derive(Clone, Copy)]
#[repr(u32)]
pub(crate) enum OptionReply {
    Ack = 1,
    Server = 2,
    Info = 3,
    MetaContext = 4,
    Unsupported = 1 << 31 | 1,
    Invalid = 1 << 31 | 3,
    UnknownExport = 1 << 31 | 6,
}

/// What a request asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Command {
    Read,
    Write,
    Disconnect,
    Flush,
    Trim,
    WriteZeroes,
    BlockStatus,
    Unknown,
}

/// The header of a request. `length` bytes of data follow a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Request {
    pub command: Command,
    flags: u16,
    pub cookie: u64,
    pub offset: u64,
    pub length: u32,
}

/// The error of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub(crate) enum Errno {
    NotPermitted = 1,
    Io = 5,
    Invalid = 22,
    NoSpace = 28,
}

/// Consecutive bytes in the reply to [`Command::BlockStatus`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    pub length: u32,
    pub is_hole: bool,
}

/// The type of a structured reply.
#[derive(Clone, Copy)]
#[repr(u16)]
enum ReplyType {
    Empty = 0,
    Data = 1,
    BlockStatus = 5,
    Error = 1 << 15 | 1,
}

/// The server's first message.
pub(crate) fn greeting() -> Vec<u8> {
    let flags = FIXED_NEWSTYLE | NO_ZEROES;
    [&b"NBDMAGIC"[..], &OPTION_MAGIC.to_be_bytes(), &flags.to_be_bytes()].concat()
}

/// Decodes the number of an option and the length of its payload.
pub(crate) fn decode_option_header(mut bytes: &[u8]) -> Option<(u32, usize)> {
    let magic = bytes.try_get_u64().ok()?;
    let (number, length) = (bytes.try_get_u32().ok()?, bytes.try_get_u32().ok()?);
    (magic == OPTION_MAGIC && length <= MAX_OPTION_BYTES).then_some((number, length as usize))
}

impl<'a> HandshakeOption<'a> {
    /// Returns `None` if `payload` is malformed.
    pub(crate) fn decode(number: u32, mut payload: &'a [u8]) -> Option<Self> {
        match number {
            1 => Some(Self::ExportName(payload)),
            2 => Some(Self::Abort),
            3 => payload.is_empty().then_some(Self::List),
            6 | 7 => {
                let name = take_string(&mut payload)?;
                let count = payload.try_get_u16().ok()?;
                let option = if number == 6 { Self::Info(name) } else { Self::Go(name) };
                (payload.len() == 2 * usize::from(count)).then_some(option)
            }
            8 => payload.is_empty().then_some(Self::StructuredReplies),
            9 | SELECT_META_CONTEXT => {
                let (export, selects) = (take_string(&mut payload)?, number == SELECT_META_CONTEXT);
                let count = payload.try_get_u32().ok()?;
                // Only a listing has wildcards: no query, or a bare namespace.
                let mut matches_allocation = count == 0 && !selects;
                for _ in 0..count {
                    let query = take_string(&mut payload)?;
                    matches_allocation |= query == ALLOCATION || (query == b"base:" && !selects);
                }
                let option = Self::MetaContext { export, selects, matches_allocation };
                payload.is_empty().then_some(option)
            }
            _ => Some(Self::Unsupported),
        }
    }
}

/// Removes a string and its length from the start of `bytes`.
fn take_string<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u32().ok()?;
    bytes.split_off(..length as usize)
}

impl OptionReply {
    pub(crate) fn encode(self, option: u32, payload: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u64(OPTION_REPLY_MAGIC);
        bytes.put_u32(option);
        bytes.put_u32(self as u32);
        bytes.put_u32(payload.len() as u32);
        bytes.put_slice(payload);
        bytes
    }
}

/// The size and the transmission flags of an export.
pub(crate) fn export_description(size: u64, is_writable: bool) -> Vec<u8> {
    const HAS_FLAGS: u16 = 1;
    const READ_ONLY: u16 = 1 << 1;
    const FLUSH: u16 = 1 << 2;
    const FUA: u16 = 1 << 3;
    const TRIM: u16 = 1 << 5;
    const WRITE_ZEROES: u16 = 1 << 6;
    const MULTIPLE_CONNECTIONS: u16 = 1 << 8;
    let access = if is_writable { FLUSH | FUA | TRIM | WRITE_ZEROES } else { READ_ONLY };
    let flags = HAS_FLAGS | MULTIPLE_CONNECTIONS | access;
    [&size.to_be_bytes()[..], &flags.to_be_bytes()].concat()
}

/// The payloads of the [`OptionReply::Info`] replies: the description, and the block sizes.
pub(crate) fn export_info(description: &[u8], preferred_block: u32) -> [Vec<u8>; 2] {
    const EXPORT: u16 = 0;
    const BLOCK_SIZE: u16 = 3;
    let sizes = [1, preferred_block, MAX_PAYLOAD].map(u32::to_be_bytes);
    [
        [&EXPORT.to_be_bytes(), description].concat(),
        [&BLOCK_SIZE.to_be_bytes(), sizes.as_flattened()].concat(),
    ]
}

/// The payload of [`OptionReply::MetaContext`]. A context that is only listed has no ID.
pub(crate) fn allocation_context(is_selected: bool) -> Vec<u8> {
    let id = if is_selected { ALLOCATION_ID } else { 0 };
    [&id.to_be_bytes(), ALLOCATION].concat()
}

/// The data of the reply to [`Command::BlockStatus`].
pub(crate) fn encode_extents(extents: &[Extent]) -> Bytes {
    const HOLE: u32 = 1;
    const READS_AS_ZEROS: u32 = 2;
    let mut bytes = Vec::with_capacity(extents.len() * EXTENT_BYTES as usize);
    for extent in extents {
        bytes.put_u32(extent.length);
        bytes.put_u32(if extent.is_hole { HOLE | READS_AS_ZEROS } else { 0 });
    }
    bytes.into()
}

impl Request {
    /// Returns `None` if the connection cannot continue: the header is malformed, or its payload is
    /// too long to read.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (magic, flags) = (bytes.try_get_u32().ok()?, bytes.try_get_u16().ok()?);
        let command = match bytes.try_get_u16().ok()? {
            0 => Command::Read,
            1 => Command::Write,
            2 => Command::Disconnect,
            3 => Command::Flush,
            4 => Command::Trim,
            6 => Command::WriteZeroes,
            7 => Command::BlockStatus,
            _ => Command::Unknown,
        };
        let (cookie, offset) = (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?);
        let length = bytes.try_get_u32().ok()?;
        let is_valid =
            magic == REQUEST_MAGIC && (command != Command::Write || length <= MAX_PAYLOAD);
        is_valid.then_some(Self { command, flags, cookie, offset, length })
    }

    /// Checks the request against an export of `size` bytes.
    pub(crate) fn validate(&self, size: u64, is_writable: bool) -> Result<(), Errno> {
        let allowed_flags = match self.command {
            Command::WriteZeroes => COMMAND_FUA | COMMAND_NO_HOLE,
            Command::BlockStatus => COMMAND_FUA | COMMAND_ONE_EXTENT,
            _ => COMMAND_FUA,
        };
        let end = self.offset.checked_add(self.length.into());
        let is_inside = end.is_some_and(|end| end <= size);
        match self.command {
            _ if self.flags & !allowed_flags != 0 => Err(Errno::Invalid),
            Command::Unknown => Err(Errno::Invalid),
            Command::Flush | Command::Disconnect => Ok(()),
            Command::Write | Command::WriteZeroes | Command::Trim if !is_writable => {
                Err(Errno::NotPermitted)
            }
            Command::Write | Command::WriteZeroes if !is_inside => Err(Errno::NoSpace),
            Command::Read if self.length > MAX_PAYLOAD => Err(Errno::Invalid),
            Command::BlockStatus if self.length == 0 => Err(Errno::Invalid),
            _ if !is_inside => Err(Errno::Invalid),
            _ => Ok(()),
        }
    }

    /// Whether the change must be durable before the reply.
    pub(crate) const fn is_durable(&self) -> bool {
        self.flags & COMMAND_FUA != 0
    }

    /// Whether zeros must be written instead of freeing the range.
    pub(crate) const fn forbids_holes(&self) -> bool {
        self.flags & COMMAND_NO_HOLE != 0
    }

    /// The most extents that the reply to [`Command::BlockStatus`] may have.
    pub(crate) const fn max_extents(&self) -> usize {
        if self.flags & COMMAND_ONE_EXTENT == 0 { usize::MAX } else { 1 }
    }

    /// The start of the reply. `outcome` has the number of bytes that follow it.
    pub(crate) fn reply(&self, extensions: Extensions, outcome: Result<usize, Errno>) -> Vec<u8> {
        let has_data = matches!(self.command, Command::Read | Command::BlockStatus);
        if has_data && extensions.structured_replies {
            return self.structured_reply(outcome);
        }
        let error = outcome.err().map_or(0, |errno| errno as u32);
        [&REPLY_MAGIC.to_be_bytes()[..], &error.to_be_bytes(), &self.cookie.to_be_bytes()].concat()
    }

    /// Every reply has a single part.
    fn structured_reply(&self, outcome: Result<usize, Errno>) -> Vec<u8> {
        const LAST_PART: u16 = 1;
        const NO_MESSAGE: [u8; 2] = [0; 2];
        let (kind, fields) = match (outcome, self.command) {
            (Err(errno), _) => {
                (ReplyType::Error, [&(errno as u32).to_be_bytes()[..], &NO_MESSAGE].concat())
            }
            (Ok(0), _) => (ReplyType::Empty, Vec::new()),
            (Ok(_), Command::Read) => (ReplyType::Data, self.offset.to_be_bytes().into()),
            (Ok(_), _) => (ReplyType::BlockStatus, ALLOCATION_ID.to_be_bytes().into()),
        };
        let mut bytes = Vec::new();
        bytes.put_u32(STRUCTURED_REPLY_MAGIC);
        bytes.put_u16(LAST_PART);
        bytes.put_u16(kind as u16);
        bytes.put_u64(self.cookie);
        bytes.put_u32((fields.len() + outcome.unwrap_or(0)) as u32);
        bytes.put_slice(&fields);
        bytes
    }
}
