//! The ioctls behind `lsattr` and `chattr`.
//!
//! The kernel checks ownership and `CAP_LINUX_IMMUTABLE` only for the native forms of these
//! commands. Other forms, such as `FS_IOC32_SETFLAGS`, arrive unchecked and must stay refused.

use crate::{Errno, FileSystem, Ino, Result};

/// `struct fsxattr`: flags, extent size, extent count, project id, copy-on-write extent size, and
/// padding.
type Fsxattr = [[u8; 4]; 7];

const GETFLAGS: u32 = libc::FS_IOC_GETFLAGS as u32;
const SETFLAGS: u32 = libc::FS_IOC_SETFLAGS as u32;
const FSGETXATTR: u32 = libc::_IOR::<Fsxattr>(b'X' as u32, 31) as u32;
const FSSETXATTR: u32 = libc::_IOW::<Fsxattr>(b'X' as u32, 32) as u32;

/// `FS_*_FL` and the matching `FS_XFLAG_*`: sync, immutable, append, nodump, noatime.
const XFLAGS: [(u32, u32); 5] =
    [(0x08, 0x20), (0x10, 0x08), (0x20, 0x10), (0x40, 0x80), (0x80, 0x40)];

/// A supported ioctl.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    GetFlags,
    GetFsxattr,
    SetFlags(u32),
}

impl Command {
    pub(crate) fn decode(command: u32, input: &[u8]) -> Result<Self> {
        let word = |index: usize| {
            let bytes = input.as_chunks().0.get(index).ok_or(Errno::INVAL);
            bytes.map(|bytes| u32::from_ne_bytes(*bytes))
        };
        match command {
            GETFLAGS => Ok(Self::GetFlags),
            FSGETXATTR => Ok(Self::GetFsxattr),
            SETFLAGS => Ok(Self::SetFlags(word(0)?)),
            FSSETXATTR => {
                let xflags = word(0)?;
                let flags = XFLAGS.iter().filter(|(_, x)| xflags & x != 0).map(|(f, _)| f).sum();
                if to_xflags(flags) != xflags || word(1)? | word(3)? | word(4)? != 0 {
                    return Err(Errno::OPNOTSUPP);
                }
                Ok(Self::SetFlags(flags))
            }
            _ => Err(Errno::NOTTY),
        }
    }

    /// Returns the bytes that the ioctl outputs.
    pub(crate) async fn run(self, fs: &impl FileSystem, ino: Ino) -> Result<Vec<u8>> {
        match self {
            Self::GetFlags => Ok(fs.inode_flags(ino).await?.to_ne_bytes().to_vec()),
            Self::GetFsxattr => {
                let mut fsxattr = Fsxattr::default();
                fsxattr[0] = to_xflags(fs.inode_flags(ino).await?).to_ne_bytes();
                Ok(fsxattr.concat())
            }
            Self::SetFlags(flags) => fs.set_inode_flags(ino, flags).await.map(|()| Vec::new()),
        }
    }
}

fn to_xflags(flags: u32) -> u32 {
    XFLAGS.iter().filter(|(flag, _)| flags & flag != 0).map(|(_, xflag)| xflag).sum()
}
