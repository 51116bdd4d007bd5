//! Generates reproducible input for MapReduce jobs, and validates sorted output.

use std::{
    fs::{self, File},
    io::{BufReader, BufWriter, ErrorKind, Read as _, Write as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};

/// The size of the vocabulary.
const VOCABULARY_SIZE: usize = 200_000;
/// The size of the sampling table. The rarest word has one or two entries.
const SAMPLE_TABLE_LEN: usize = 1 << 22;
const WORDS_PER_LINE: usize = 10;
/// The sizes of a record and of its key, in bytes, as in gensort's ASCII format.
const RECORD_LEN: usize = 100;
const KEY_LEN: usize = 10;

/// The kind of input to generate.
#[derive(Subcommand)]
pub(crate) enum Generate {
    /// Lines of ten words whose frequencies follow Zipf's law.
    Text(Text),
    /// 100-byte records with 10-byte keys, in gensort's format.
    Records {
        /// The output directory.
        #[arg(long)]
        out: PathBuf,
        /// Total number of records.
        #[arg(long, default_value_t = 10_000_000)]
        records: u64,
        /// Number of files.
        #[arg(long, default_value_t = 4)]
        files: u64,
        /// Seed of the random keys.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
}

/// Options for generating text.
#[derive(Args)]
pub(crate) struct Text {
    /// The output directory.
    #[arg(long)]
    out: PathBuf,
    /// Approximate total size in bytes.
    #[arg(long, default_value_t = 1 << 30)]
    bytes: u64,
    /// Number of files.
    #[arg(long, default_value_t = 16)]
    files: u64,
    /// Seed of the random text.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub(crate) fn make(what: &Generate) -> Result<()> {
    match what {
        Generate::Text(text) => make_text(text),
        Generate::Records { out, records, files, seed } => {
            make_records(out, (*records, (*files).max(1)), *seed)
        }
    }
}

/// Builds a table of word ranks in which each rank's share of entries is its Zipf probability.
fn sample_table() -> Vec<u32> {
    let all: f64 = (1..=VOCABULARY_SIZE).map(|rank| 1.0 / rank as f64).sum();
    let mut table = Vec::with_capacity(SAMPLE_TABLE_LEN);
    let mut reached = 0.0;
    for rank in 1..=VOCABULARY_SIZE {
        reached += 1.0 / rank as f64 / all;
        let until = (reached * SAMPLE_TABLE_LEN as f64).round() as usize;
        table.resize(until.min(SAMPLE_TABLE_LEN), rank as u32);
    }
    table.resize(SAMPLE_TABLE_LEN, VOCABULARY_SIZE as u32);
    table
}

/// The word of a rank. Frequent words are short, as in natural language; the mean is seven bytes
/// with the separator.
fn word(rank: u32) -> Vec<u8> {
    const SYLLABLES: [&[u8; 2]; 12] =
        [b"ta", b"no", b"ri", b"se", b"mu", b"la", b"de", b"ho", b"pi", b"ku", b"ve", b"go"];
    let mut word = Vec::new();
    let mut left = rank as usize;
    while left > 0 {
        word.extend_from_slice(SYLLABLES[left % SYLLABLES.len()]);
        left /= SYLLABLES.len();
    }
    word
}

fn make_text(text: &Text) -> Result<()> {
    fs::create_dir_all(&text.out).with_context(|| format!("create {}", text.out.display()))?;
    let words: Vec<_> = (0..=VOCABULARY_SIZE as u32).map(word).collect();
    let (sample_table, mut rng) = (sample_table(), SplitMix64::seed_from_u64(text.seed));
    let files = text.files.max(1);
    for number in 0..files {
        let mut writer = create_file(&text.out.join(format!("text-{number:05}")))?;
        let mut written = 0;
        while written < text.bytes / files {
            for at in 0..WORDS_PER_LINE {
                let word =
                    &words[sample_table[rng.next_u64() as usize % SAMPLE_TABLE_LEN] as usize];
                writer.write_all(word)?;
                writer.write_all(if at + 1 == WORDS_PER_LINE { b"\n" } else { b" " })?;
                written += word.len() as u64 + 1;
            }
        }
        writer.flush()?;
    }
    Ok(())
}

fn create_file(path: &Path) -> Result<BufWriter<File>> {
    let file = File::create(path).with_context(|| format!("create {}", path.display()))?;
    Ok(BufWriter::with_capacity(1 << 20, file))
}

fn make_records(out: &Path, (records, files): (u64, u64), seed: u64) -> Result<()> {
    fs::create_dir_all(out).with_context(|| format!("create {}", out.display()))?;
    let mut rng = SplitMix64::seed_from_u64(seed);
    let mut number = 0;
    for file in 0..files {
        let mut writer = create_file(&out.join(format!("records-{file:05}")))?;
        while number < records * (file + 1) / files {
            writer.write_all(&record(number, &mut rng))?;
            number += 1;
        }
        writer.flush()?;
    }
    Ok(())
}

/// A record: key, two spaces, number in hexadecimal, two spaces, filler and CRLF.
fn record(number: u64, rng: &mut SplitMix64) -> [u8; RECORD_LEN] {
    let mut record = [b' '; RECORD_LEN];
    for byte in &mut record[..KEY_LEN] {
        *byte = b' ' + 1 + (rng.next_u64() % 94) as u8;
    }
    record[12..44].copy_from_slice(format!("{number:032X}").as_bytes());
    for (at, four) in record[46..98].chunks_mut(4).enumerate() {
        four.fill(b'A' + ((number >> (at % 8)) % 26) as u8);
    }
    record[98..].copy_from_slice(b"\r\n");
    record
}

/// An order-independent summary of records, like that of valsort.
#[derive(Debug, Default, PartialEq, Eq)]
struct Summary {
    records: u64,
    checksum: u64,
}

/// Visits the records of the files in `dir`, in file name order. Skips names that start with `_`.
fn for_each_record(
    dir: &Path,
    mut take: impl FnMut(&[u8; RECORD_LEN]) -> Result<()>,
) -> Result<Summary> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("read {}", dir.display()))? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b"_") {
            paths.push(entry.path());
        }
    }
    paths.sort_unstable();
    let mut sum = Summary::default();
    for path in paths {
        let file = File::open(&path).with_context(|| format!("open {}", path.display()))?;
        let mut left = file.metadata()?.len();
        if !left.is_multiple_of(RECORD_LEN as u64) {
            bail!("{} ends with a partial record", path.display());
        }
        let mut reader = BufReader::with_capacity(1 << 20, file);
        let mut record = [0; RECORD_LEN];
        while left > 0 {
            match reader.read_exact(&mut record) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    bail!("{} was truncated while being read", path.display())
                }
                read => read.with_context(|| format!("read {}", path.display()))?,
            }
            left -= RECORD_LEN as u64;
            sum.records += 1;
            sum.checksum += u64::from(crc_fast::crc32_iscsi(&record));
            take(&record)?;
        }
    }
    Ok(sum)
}

/// Checks that `output` holds the records of `input` in key order, and returns a summary line.
pub(crate) fn validate_sorted(input: &Path, output: &Path) -> Result<String> {
    let before = for_each_record(input, |_| Ok(()))?;
    let mut last = [0; KEY_LEN];
    let mut duplicates = 0_u64;
    let after = for_each_record(output, |record| {
        let key = &record[..KEY_LEN];
        if key < &last[..] {
            bail!("{key:?} comes after {last:?}");
        }
        duplicates += u64::from(key == &last[..]);
        last.copy_from_slice(key);
        Ok(())
    })?;
    if before != after {
        bail!("the output has {after:?}, the input {before:?}");
    }
    Ok(format!(
        "{} records in order, checksum {:x}, {duplicates} duplicate keys",
        after.records, after.checksum
    ))
}

#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use super::{Text, make_records, make_text, sample_table, validate_sorted};
    use crate::measure::scratch_in;

    #[test]
    fn text_is_reproducible_and_zipfian() {
        let table = sample_table();
        let times = |rank: u32| table.iter().filter(|drawn| **drawn == rank).count() as f64;
        assert!((times(1) / times(10) - 10.0).abs() < 0.1);
        assert!(times(199_999) > 0.0);
        let dir = scratch_in(&std::env::temp_dir()).unwrap();
        let make = |name: &str| {
            let text = Text { out: dir.path().join(name), bytes: 30_000, files: 3, seed: 7 };
            make_text(&text).unwrap();
            let read = |number| fs::read(dir.path().join(name).join(format!("text-{number:05}")));
            [0, 1, 2].map(|number| read(number).unwrap())
        };
        let (one, again) = (make("one"), make("again"));
        assert_eq!(one, again);
        assert_ne!(one[0], one[1]);
        let lines = String::from_utf8(one[0].clone()).unwrap();
        assert!(lines.lines().all(|line| line.split(' ').count() == 10));
    }

    #[test]
    fn only_a_sorted_permutation_validates() {
        let dir = scratch_in(&std::env::temp_dir()).unwrap();
        let (input, output) = (dir.path().join("in"), dir.path().join("out"));
        make_records(&input, (1000, 3), 1).unwrap();
        fs::create_dir(&output).unwrap();
        let mut all: Vec<u8> = Vec::new();
        for number in 0..3 {
            all.extend(fs::read(input.join(format!("records-{number:05}"))).unwrap());
        }
        let mut records: Vec<_> = all.chunks(100).map(<[u8]>::to_vec).collect();
        let write_records =
            |records: &[Vec<u8>], path: PathBuf| fs::write(path, records.concat()).unwrap();
        write_records(&records, output.join("part-00000"));
        assert!(validate_sorted(&input, &output).unwrap_err().to_string().contains("comes after"));
        records.sort();
        write_records(&records[..500], output.join("part-00000"));
        write_records(&records[500..], output.join("part-00001"));
        write_records(&[], output.join("_SUCCESS"));
        assert!(validate_sorted(&input, &output).unwrap().starts_with("1000 records in order"));
        // One record twice, another missing.
        records[501] = records[500].clone();
        write_records(&records[500..], output.join("part-00001"));
        assert!(validate_sorted(&input, &output).unwrap_err().to_string().contains("the input"));
        records.pop();
        write_records(&records[500..], output.join("part-00001"));
        assert!(validate_sorted(&input, &output).is_err());
    }
}
