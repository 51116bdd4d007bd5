//! The decoders of job specs, journals, map output, program output, shell commands, and compressed,
//! CSV and HTML input, for fuzzing.

use std::io::{self, Read as _};

use world::fuzz::Decoder;

use crate::{
    builtin::links,
    coordinator::journal::{Begin, Entry},
    data::{
        codec::{Codec, decode::decoder, encode::Encoder},
        input::{
            bzip2::Blocks,
            csv::{Rows, bounds::Bounds},
            detect::detect,
            limit::RecordLimit,
            record::{ParsedRecord, RecordFormat, RecordParser},
        },
        shuffle::run::{Packer, Reader, Segment},
    },
    protocol::{
        spec::JobSpec,
        streaming::{
            encoding::{BinarySplitter, Encoding},
            shell,
        },
    },
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "job spec",
        decode: |input| JobSpec::decode(input).ok().map(|spec| drop(spec.encode())),
        samples: || vec![JobSpec::default().encode(), JobSpec::default().with_raw_input().encode()],
    },
    Decoder { name: "journal entry", decode: journal_entry, samples: journal_entries },
    Decoder { name: "map output", decode: map_output, samples: map_outputs },
    Decoder {
        name: "typed bytes",
        decode: typed_bytes,
        samples: || vec![b"\x07\0\0\0\x01k\x08\0\0\0\x01\x03\0\0\0\x05".into()],
    },
    Decoder { name: "compressed input", decode: compressed, samples: compressed_files },
    Decoder {
        name: "bzip2 split",
        decode: bzip2_split,
        samples: || compress(Codec::Bzip2).into_iter().collect(),
    },
    Decoder {
        name: "csv input",
        decode: csv,
        samples: || vec![b"a;b\r\n1;\"x\n\"\"\"\r\n2;\\\n".into()],
    },
    Decoder {
        name: "html page",
        decode: |input| links::targets(input).last().map(drop),
        samples: || vec![b"<!-- x --><a Href='a&amp;b#c'><script>1<2</script>".into()],
    },
    Decoder {
        name: "shell command",
        decode: |input| shell::add_checks(str::from_utf8(input).ok()?).ok().map(drop),
        samples: || {
            vec![
                br#"cd x && a "${B}\"" 2>&1 | b 'c|d' \| | e; f"#.into(),
                b"case $(a | `b`) in c|d) [[ e ]] <<F | g &\n$((1))\nF\n;; esac".into(),
            ]
        },
    },
];

/// Limits the output of a decompression, so that each run is short.
const MAX_PLAIN_BYTES: u64 = 1 << 20;

fn journal_entry(text: &[u8]) -> Option<()> {
    let header = [text.len() as u32, crc_fast::crc32_iscsi(text)].map(u32::to_le_bytes);
    Entry::decode(&[header.as_flattened(), text].concat()).ok()?.map(drop)
}

fn journal_entries() -> Vec<Vec<u8>> {
    let begin = Begin::new(1, b"{}".into(), Vec::new(), vec!["host:1".into()]);
    let entries = [Entry::Begin(begin.into()), Entry::Worker { address: "host:2".into() }];
    entries.iter().filter_map(|entry| serde_json::to_vec(entry).ok()).collect()
}

fn map_output(input: &[u8]) -> Option<()> {
    let mut bytes = input.to_vec();
    let stored = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
    if let Some(block) = bytes.get(12..12 + stored) {
        let crc = crc_fast::crc32_iscsi(block);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    }
    let mut reader = Reader::new(Segment::Memory(bytes.into()));
    while reader.advance().ok()? {
        let _ = (reader.key(), reader.value());
    }
    Some(())
}

fn map_outputs() -> Vec<Vec<u8>> {
    let sample = |compress| {
        let mut packer = Packer::new(compress);
        packer.put(b"key", &[b'v'; 64]);
        packer.end_block();
        packer.packed().clone()
    };
    vec![sample(false), sample(true)]
}

fn typed_bytes(input: &[u8]) -> Option<()> {
    let mut emit = |key: &[u8], value: &[u8]| {
        for field in [key, value] {
            Encoding::TypedBytes.put_text(field, &mut Vec::new());
        }
        Ok(())
    };
    let mut splitter = BinarySplitter::new(Encoding::TypedBytes, RecordLimit::none());
    splitter.feed(input, &mut emit).ok()?;
    splitter.finish(&mut emit).ok()?.is_none().then_some(())
}

/// The first byte selects the codec.
fn compressed(input: &[u8]) -> Option<()> {
    let (codec, file) = input.split_first()?;
    detect(file, "input", &RecordFormat::Lines);
    let codec = *Codec::ALL.get(usize::from(*codec))?;
    let plain = decoder(codec, Box::new(io::Cursor::new(file.to_vec()))).ok()?;
    io::copy(&mut plain.take(MAX_PLAIN_BYTES), &mut io::sink()).ok().map(drop)
}

fn compress(codec: Codec) -> io::Result<Vec<u8>> {
    let mut encoder = Encoder::new(codec)?;
    Ok([encoder.compress(b"one line\nand one line more\n")?, encoder.finish()?].concat())
}

fn compressed_files() -> Vec<Vec<u8>> {
    let sample =
        |(codec, index): (&Codec, u8)| Some([vec![index], compress(*codec).ok()?].concat());
    Codec::ALL.iter().zip(0..).filter_map(sample).collect()
}

fn bzip2_split(input: &[u8]) -> Option<()> {
    let mut blocks = Blocks::new(0);
    input.chunks(7).try_for_each(|chunk| blocks.feed(chunk).ok().map(drop))?;
    blocks.finish().ok()
}

fn csv(input: &[u8]) -> Option<()> {
    let mut bounds = Bounds::new(input.len() as u64, 4, None);
    let mut rows = Rows::new(1);
    let mut emit = |line: ParsedRecord<'_>| {
        bounds.add(line);
        rows.next(line.bytes);
        Ok(())
    };
    let mut parser = RecordParser::from_record_start(&RecordFormat::Lines, 0).keep_line_ends(true);
    input.chunks(7).try_for_each(|chunk| parser.feed(chunk, &mut emit).ok().map(drop))?;
    parser.finish(&mut emit).ok()?;
    let (_, ranges) = bounds.finish();
    assert_eq!(ranges.iter().map(|it| it.end - it.start).sum::<u64>(), input.len() as u64);
    Some(())
}
