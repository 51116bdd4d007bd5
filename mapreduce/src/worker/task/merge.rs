//! The merged records of a reduce, counted as they are read, so that its gauge tells how far it is. What becomes of the
//! records is not known here.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    data::shuffle::{merge, order::Order, run::Segment, sorted::Sorted},
    error::Error,
    worker::monitor::Gauge,
};

/// Bytes of records that are counted at once.
const STEP: u64 = 64 << 10;
/// Runs that are looked at to know how well they are packed.
const LOOKS: usize = 64;

/// Counts records that are read as the bytes that were fetched for them.
#[derive(Clone)]
pub(crate) struct Meter {
    gauge: Arc<Gauge>,
    /// Bytes of blocks, and of the records in them.
    packed: (u64, u64),
    /// Bytes of records that were not counted yet.
    ahead: u64,
}

impl Meter {
    /// For runs of `bytes` that were fetched and are now read `times` over.
    pub(crate) fn new(gauge: &Arc<Gauge>, runs: &[Segment], (bytes, times): (u64, u64)) -> Self {
        gauge.all.store(bytes * (1 + times), Ordering::Relaxed);
        gauge.read.store(bytes, Ordering::Relaxed);
        let looks = runs.iter().step_by(runs.len() / LOOKS + 1).filter_map(first_block);
        let packed = looks.fold((0, 0), |(stored, plain), one| (stored + one.0, plain + one.1));
        Self { gauge: gauge.clone(), packed, ahead: 0 }
    }

    fn count(&mut self, record: usize) {
        self.ahead += record as u64;
        if self.ahead >= STEP {
            self.tell();
        }
    }

    fn tell(&mut self) {
        let (stored, plain) = self.packed;
        let read = std::mem::take(&mut self.ahead) * stored / plain.max(1);
        self.gauge.read.fetch_add(read, Ordering::Relaxed);
    }
}

/// The bytes of a run's first block, as they are stored and as records (`shuffle::run` has its head).
fn first_block(run: &Segment) -> Option<(u64, u64)> {
    let mut head = [0; 8];
    match run {
        Segment::Memory(bytes) => head.copy_from_slice(bytes.get(..8)?),
        Segment::File { length: 0..8, .. } => return None,
        Segment::File { file, offset, .. } => file.read_exact_at(&mut head, *offset).ok()?,
    }
    let [stored, plain] =
        [[head[0], head[1], head[2], head[3]], [head[4], head[5], head[6], head[7]]]
            .map(|word| u64::from(u32::from_le_bytes(word)));
    Some((stored, plain))
}

/// Several runs as one.
pub(crate) struct Merge {
    merge: merge::Merge,
    meter: Meter,
}

impl Merge {
    /// Begins before the first record.
    pub(crate) fn new(runs: Vec<Segment>, order: &Order, meter: &Meter) -> Result<Self, Error> {
        Ok(Self { merge: merge::Merge::new(runs, order)?, meter: meter.clone() })
    }
}

impl Sorted for Merge {
    fn advance(&mut self) -> Result<bool, Error> {
        let more = self.merge.advance()?;
        if more {
            // And their lengths.
            self.meter.count(self.key().len() + self.value().len() + 2);
        } else {
            self.meter.tell();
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

    use super::{Gauge, Merge, Meter};
    use crate::data::shuffle::{
        order::Order,
        run::{Packer, Segment},
        sorted::Sorted as _,
    };

    #[test]
    fn a_reduce_is_half_done_when_all_is_fetched_and_done_when_all_is_read() {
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
            let gauge = Arc::<Gauge>::default();
            let meter = Meter::new(&gauge, &runs, (fetched, 1));
            let mut merge = Merge::new(runs, &Order::Bytes, &meter).unwrap();
            let percent = || {
                let (read, all) = (&gauge.read, &gauge.all);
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
