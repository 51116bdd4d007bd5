//! A merge that reports a reduce's progress as its records are read.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    data::shuffle::{merge, order::Order, run::Segment, sorted::Sorted},
    error::Error,
    worker::monitor::AttemptMonitor,
};

/// Progress is updated after this many record bytes.
const REPORT_BYTES: u64 = 64 << 10;
/// Number of runs sampled to estimate the compression ratio.
const SAMPLED_RUNS: usize = 64;

/// Converts record bytes read into fetched (compressed) bytes, the unit of progress.
#[derive(Clone)]
pub(crate) struct Meter {
    monitor: Arc<AttemptMonitor>,
    /// Stored and uncompressed bytes of the sampled blocks.
    packed: (u64, u64),
    /// Record bytes not yet reported.
    unreported: u64,
}

impl Meter {
    /// Creates a meter for `bytes` of fetched runs that will be read `passes` times.
    pub(crate) fn new(
        monitor: &Arc<AttemptMonitor>,
        runs: &[Segment],
        (bytes, passes): (u64, u64),
    ) -> Self {
        monitor.total.store(bytes * (1 + passes), Ordering::Relaxed);
        monitor.read.store(bytes, Ordering::Relaxed);
        let samples = runs.iter().step_by(runs.len() / SAMPLED_RUNS + 1).filter_map(first_block);
        let packed =
            samples.fold((0, 0), |(stored, plain), sample| (stored + sample.0, plain + sample.1));
        Self { monitor: monitor.clone(), packed, unreported: 0 }
    }

    fn count(&mut self, record: usize) {
        self.unreported += record as u64;
        if self.unreported >= REPORT_BYTES {
            self.report();
        }
    }

    fn report(&mut self) {
        let (stored, plain) = self.packed;
        let read = std::mem::take(&mut self.unreported) * stored / plain.max(1);
        self.monitor.read.fetch_add(read, Ordering::Relaxed);
    }
}

/// The stored and uncompressed size of a run's first block, read from the block header.
fn first_block(run: &Segment) -> Option<(u64, u64)> {
    let mut header = [0; 8];
    match run {
        Segment::Memory(bytes) => header.copy_from_slice(bytes.get(..8)?),
        Segment::File { length: 0..8, .. } => return None,
        Segment::File { file, offset, .. } => file.read_exact_at(&mut header, *offset).ok()?,
    }
    let [stored, plain] = [
        [header[0], header[1], header[2], header[3]],
        [header[4], header[5], header[6], header[7]],
    ]
    .map(|word| u64::from(u32::from_le_bytes(word)));
    Some((stored, plain))
}

/// A sorted stream over several runs that updates a [`Meter`].
pub(crate) struct Merge {
    merge: merge::Merge,
    meter: Meter,
}

impl Merge {
    /// Creates a merge positioned before the first record.
    pub(crate) fn new(runs: Vec<Segment>, order: &Order, meter: &Meter) -> Result<Self, Error> {
        Ok(Self { merge: merge::Merge::new(runs, order)?, meter: meter.clone() })
    }
}

impl Sorted for Merge {
    fn advance(&mut self) -> Result<bool, Error> {
        let more = self.merge.advance()?;
        if more {
            // Two more bytes approximate the length prefixes.
            self.meter.count(self.key().len() + self.value().len() + 2);
        } else {
            self.meter.report();
        }
        Ok(more)
    }

    fn key(&self) -> &[u8] {
        self.merge.key()
    }

    fn value(&self) -> &[u8] {
        self.merge.value()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::Ordering};

    use super::{AttemptMonitor, Merge, Meter};
    use crate::data::shuffle::{
        order::Order,
        run::{Packer, Segment},
        sorted::Sorted as _,
    };

    #[test]
    fn progress_covers_fetch_then_merge() {
        for compress in [false, true] {
            let run = |number: u32| {
                let mut packer = Packer::new(compress);
                for record in 0..20_000_u32 {
                    let value = format!("{}", record.wrapping_mul(number * 2 + 1) % 1000).repeat(9);
                    packer.put(format!("{record:08}").as_bytes(), value.as_bytes());
                }
                packer.end_block();
                Segment::Memory(std::mem::take(packer.packed()).into())
            };
            let runs: Vec<_> = (0..5).map(run).collect();
            let bytes = |run: &Segment| match run {
                Segment::Memory(bytes) => bytes.len() as u64,
                Segment::File { length, .. } => *length,
            };
            let fetched = runs.iter().map(bytes).sum();
            let monitor = Arc::<AttemptMonitor>::default();
            let meter = Meter::new(&monitor, &runs, (fetched, 1));
            let mut merge = Merge::new(runs, &Order::Bytes, &meter).unwrap();
            let percent = || {
                let (read, all) = (&monitor.read, &monitor.total);
                read.load(Ordering::Relaxed) * 100 / all.load(Ordering::Relaxed)
            };
            let mut seen = vec![percent()];
            for record in 1..=100_000 {
                assert!(merge.advance().unwrap());
                if record % 25_000 == 0 {
                    seen.push(percent());
                }
            }
            let near = |(seen, expected): (&u64, u64)| seen.abs_diff(expected) <= 4;
            assert!(seen.iter().zip([50, 62, 75, 87, 100]).all(near), "{seen:?}");
        }
    }
}
