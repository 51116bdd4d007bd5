//! Random bytes from getrandom(2).

use std::time::Duration;

use rustix::rand::{GetRandomFlags, getrandom};

use crate::rng::Rng;

pub(crate) struct RealRng;

#[deny(clippy::missing_trait_methods, reason = "the defaults are for outside implementations")]
impl Rng for RealRng {
    fn fill(&self, bytes: &mut [u8]) {
        let mut done = 0;
        while done < bytes.len() {
            match getrandom(&mut bytes[done..], GetRandomFlags::empty()) {
                Ok(count) => done += count,
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => panic!("getrandom failed: {error}"),
            }
        }
    }

    fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    fn fault_delay(&self, _point: &'static str) -> Option<Duration> {
        None
    }

    fn roll(&self) -> u64 {
        self.next_u64()
    }

    fn hold_up(&self, _point: &'static str) -> Option<Duration> {
        None
    }
}
