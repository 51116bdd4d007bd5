//! A placeholder block device for a `fuseblk` mount. The device never holds data.

use std::{
    io,
    os::fd::{AsRawFd as _, OwnedFd},
};

use rustix::fs::{Dev, MemfdFlags, Mode, OFlags, fstat, ftruncate, memfd_create, open};

const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
/// Attaches a file and sets the flags in one step, so a crash cannot leak the device (Linux 5.8).
const LOOP_CONFIGURE: libc::Ioctl = 0x4C0A;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
/// The backing file is sparse and stays empty.
const DEVICE_BYTES: u64 = 1 << 20;
/// Each failed attempt means that another process took the free device first.
const MAX_ATTEMPTS: usize = 1000;

/// `struct loop_config` of `<linux/loop.h>`. Fields that stay zero are merged into padding.
#[repr(C)]
struct LoopConfig {
    fd: u32,
    before_flags: [u32; 14],
    flags: u32,
    after_flags: [u64; 30],
}

const _: () = assert!(size_of::<LoopConfig>() == 304);
const _: () = assert!(std::mem::offset_of!(LoopConfig, flags) == 60);

/// An attached loop device. The kernel detaches the device once this value is dropped and no
/// mount uses the device.
pub(crate) struct LoopDevice(OwnedFd);

impl LoopDevice {
    /// Attaches an empty in-memory file to a free loop device.
    pub(crate) fn attach() -> io::Result<Self> {
        let control = open_device("/dev/loop-control")?;
        let backing = memfd_create("plumeria", MemfdFlags::CLOEXEC)?;
        ftruncate(&backing, DEVICE_BYTES)?;
        for _ in 0..MAX_ATTEMPTS {
            let device = open_device(&format!("/dev/loop{}", free_number(&control)?))?;
            match configure(&device, &backing) {
                Ok(()) => return Ok(Self(device)),
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("other processes took every free loop device"))
    }

    pub(crate) fn number(&self) -> io::Result<Dev> {
        Ok(fstat(&self.0)?.st_rdev)
    }
}

fn open_device(path: &str) -> io::Result<OwnedFd> {
    open(path, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())
        .map_err(|error| io::Error::other(format!("cannot open {path}: {error}")))
}

#[expect(unsafe_code, reason = "rustix has no loop device calls")]
fn free_number(control: &OwnedFd) -> io::Result<u32> {
    // SAFETY: the request takes no argument, and the descriptor is open.
    let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) };
    u32::try_from(number).map_err(|_| io::Error::last_os_error())
}

#[expect(unsafe_code, reason = "rustix has no loop device calls")]
fn configure(device: &OwnedFd, backing: &OwnedFd) -> io::Result<()> {
    let config = LoopConfig {
        fd: backing.as_raw_fd().cast_unsigned(),
        before_flags: [0; 14],
        flags: LO_FLAGS_AUTOCLEAR,
        after_flags: [0; 30],
    };
    // SAFETY: the kernel only reads `config`, which has the size and layout of `loop_config`.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, &raw const config) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
