//! The fuzz targets: one for each crate that decodes bytes from the network or a disk.
//! `scripts/fuzz` runs them under libFuzzer.

use world::fuzz::Decoder;

/// The decoders of one crate. The first byte of an input selects the decoder.
pub struct Target {
    /// The name of the crate.
    pub name: &'static str,
    decoders: &'static [Decoder],
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "wire", decoders: wire::fuzz::DECODERS },
    Target { name: "replica", decoders: replica::fuzz::DECODERS },
    Target { name: "lockservice", decoders: lockservice::fuzz::DECODERS },
    Target { name: "blockstore", decoders: blockstore::fuzz::DECODERS },
    Target { name: "fs", decoders: fs::fuzz::DECODERS },
    Target { name: "nbd", decoders: nbd::fuzz::DECODERS },
    Target { name: "mapreduce", decoders: mapreduce::fuzz::DECODERS },
    Target { name: "nodes", decoders: nodes::fuzz::DECODERS },
    Target { name: "monitor", decoders: monitor::fuzz::DECODERS },
];

impl Target {
    /// Decodes `input`, and returns whether it is valid.
    pub fn run(&self, input: &[u8]) -> bool {
        let Some((index, bytes)) = input.split_first() else { return false };
        let decoder = self.decoders.get(usize::from(*index));
        decoder.and_then(|decoder| (decoder.decode)(bytes)).is_some()
    }

    /// Valid inputs for all decoders.
    #[must_use]
    pub fn samples(&self) -> Vec<Vec<u8>> {
        let samples = |(decoder, index): (&Decoder, u8)| {
            (decoder.samples)().into_iter().map(move |sample| [vec![index], sample].concat())
        };
        self.decoders.iter().zip(0..).flat_map(samples).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_decoder_accepts_its_samples() {
        let mut failed = Vec::new();
        for decoder in TARGETS.iter().flat_map(|target| target.decoders) {
            let samples = (decoder.samples)();
            if samples.is_empty() || samples.iter().any(|sample| (decoder.decode)(sample).is_none())
            {
                failed.push(decoder.name);
            }
        }
        assert_eq!(failed, [""; 0]);
    }

    #[test]
    fn damaged_samples_cause_no_panic() {
        for target in TARGETS {
            let mut rejected = 0;
            for sample in target.samples() {
                for at in 1..sample.len() {
                    // In a protobuf message, 127 stands for the largest integer.
                    for byte in [!sample[at], 127] {
                        let mut damaged = sample.clone();
                        damaged[at] = byte;
                        rejected += usize::from(!target.run(&damaged));
                    }
                    target.run(&sample[..at]);
                }
            }
            assert!(rejected > 0, "{} accepts anything", target.name);
        }
    }
}
