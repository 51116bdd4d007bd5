//! A router that forwards IP packets between TUN devices after a fixed delay.
//!
//! Some kernels are built without netem, and half of a 1 ms round trip needs a timer that is finer
//! than milliseconds.

use std::{
    collections::VecDeque,
    fs::File,
    io::{Read as _, Write as _},
    net::Ipv4Addr,
    num::NonZeroU64,
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};

/// The name of the TUN device in each namespace.
pub(super) const DEVICE: &str = "bench0";
/// Large packets, as on loopback, keep the router's CPU use low.
pub(super) const MTU: usize = 65_000;
/// How often an idle router checks whether it should stop.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// The handle of the router's thread, which ends after the handle is dropped.
pub(super) struct Router {
    delay_nanos: Arc<AtomicU64>,
}

impl Router {
    /// Starts to forward between `ports`, each of which is a host's address and its device.
    pub(super) fn start(ports: Vec<(Ipv4Addr, File)>) -> Self {
        let delay_nanos = Arc::new(AtomicU64::new(0));
        let shared = Arc::downgrade(&delay_nanos);
        thread::spawn(move || {
            if let Err(error) = forward(&ports, &shared) {
                eprintln!("error: the router between the hosts stopped: {error:#}");
            }
        });
        Self { delay_nanos }
    }

    /// Sets the delay in each direction.
    pub(super) fn set_delay(&self, delay: Duration) {
        self.delay_nanos.store(delay.as_nanos() as u64, Relaxed);
    }
}

/// Creates [`DEVICE`] in the network namespace of the calling thread.
#[expect(unsafe_code, reason = "rustix has no call that creates a TUN device")]
pub(super) fn open_device() -> Result<File> {
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_NONBLOCK);
    let device = options.open("/dev/net/tun").context("open /dev/net/tun: load the tun module")?;
    // The layout of `struct ifreq`: the name, and then a union that starts with the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as u16;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, and `request` has that size.
    if unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) } < 0 {
        return Err(std::io::Error::last_os_error()).context("create a TUN device");
    }
    Ok(device)
}

fn forward(ports: &[(Ipv4Addr, File)], delay_nanos: &Weak<AtomicU64>) -> Result<()> {
    // The delay must not grow when the servers keep all cores busy.
    rustix::process::setpriority_process(Some(rustix::thread::gettid()), -20)?;
    rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
    let mut polled: Vec<_> =
        ports.iter().map(|(_, device)| PollFd::new(device, PollFlags::IN)).collect();
    let mut queue: VecDeque<(Instant, &File, Vec<u8>)> = VecDeque::new();
    let mut buffer = vec![0; MTU];
    while let Some(delay) = delay_nanos.upgrade().map(|nanos| nanos.load(Relaxed)) {
        let next = queue.front().map(|(due, ..)| due.saturating_duration_since(Instant::now()));
        match poll(&mut polled, Some(&Timespec::try_from(next.unwrap_or(IDLE_TIMEOUT))?)) {
            Err(Errno::INTR) => continue,
            result => result?,
        };
        let ready = ports.iter().zip(&polled).filter(|(_, state)| !state.revents().is_empty());
        for mut source in ready.map(|((_, device), _)| device) {
            while let Ok(len) = source.read(&mut buffer) {
                let address = destination(&buffer[..len]);
                if let Some((_, device)) = ports.iter().find(|port| Some(port.0) == address) {
                    let due = Instant::now() + Duration::from_nanos(delay);
                    queue.push_back((due, device, buffer[..len].to_vec()));
                }
            }
        }
        while let Some((_, mut device, packet)) =
            queue.pop_front_if(|next| next.0 <= Instant::now())
        {
            device.write_all(&packet)?;
        }
    }
    Ok(())
}

/// The destination address of an IPv4 packet.
fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    let octets: [u8; 4] = packet.get(16..20)?.try_into().ok()?;
    (packet[0] >> 4 == 4).then(|| octets.into())
}
