//! Lists the decoders of bytes from the network or a disk. `scripts/testing/fuzz` runs each under libFuzzer.

use world::fuzz::Decoder;

/// The decoders of one crate.
pub struct Target {
    /// The name of the crate.
    pub name: &'static str,
    decoders: &'static [Decoder],
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "world", decoders: world::fuzz::DECODERS },
    Target { name: "wire", decoders: wire::fuzz::DECODERS },
    Target { name: "replica", decoders: replica::fuzz::DECODERS },
    Target { name: "lockservice", decoders: lockservice::fuzz::DECODERS },
    Target { name: "blockstore", decoders: blockstore::fuzz::DECODERS },
    Target { name: "fs", decoders: fs::fuzz::DECODERS },
    Target { name: "mount", decoders: mount::fuzz::DECODERS },
    Target { name: "nbd", decoders: nbd::fuzz::DECODERS },
    Target { name: "backup", decoders: backup::fuzz::DECODERS },
    Target { name: "s3", decoders: s3::fuzz::DECODERS },
    Target { name: "csi", decoders: csi::fuzz::DECODERS },
    Target { name: "mapreduce", decoders: mapreduce::fuzz::DECODERS },
    Target { name: "job", decoders: job::fuzz::DECODERS },
    Target { name: "nodes", decoders: nodes::fuzz::DECODERS },
    Target { name: "monitor", decoders: monitor::fuzz::DECODERS },
];

/// Every decoder, with its name in the form `CRATE/DECODER`.
pub fn decoders() -> impl Iterator<Item = (String, &'static Decoder)> {
    TARGETS.iter().flat_map(|target| {
        let name = |it: &Decoder| format!("{}/{}", target.name, it.name.replace(' ', "-"));
        target.decoders.iter().map(move |decoder| (name(decoder), decoder))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_decoder_accepts_its_samples() {
        let mut failed = Vec::new();
        for (_, decoder) in decoders() {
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
            for Decoder { decode, samples, .. } in target.decoders {
                for sample in samples() {
                    for at in 0..sample.len() {
                        // In a protobuf message, 127 stands for the largest integer.
                        for byte in [!sample[at], 127] {
                            let mut damaged = sample.clone();
                            damaged[at] = byte;
                            rejected += usize::from(decode(&damaged).is_none());
                        }
                        decode(&sample[..at]);
                    }
                }
            }
            assert!(rejected > 0, "{} accepts anything", target.name);
        }
    }
}
