//! Checks that splitting and chunking never change the records of a file.

use proptest::prelude::{
    Just, ProptestConfig, Strategy, any, prop, prop_assert_eq, prop_oneof, proptest,
};

use super::{RecordFormat, RecordParser, TailScanner};

type Records = Vec<(u64, Vec<u8>)>;

/// Reference parser for a whole file.
fn reference_parse(file: &[u8], record_format: &RecordFormat) -> Records {
    let mut records = Records::new();
    let mut start = 0;
    let mut at = 0;
    while at < file.len() {
        let end = match record_format {
            RecordFormat::Lines if file[at..].starts_with(b"\r\n") => 2,
            RecordFormat::Lines if file[at] == b'\n' || file[at] == b'\r' => 1,
            RecordFormat::Delimited(mark) if file[at..].starts_with(mark) => mark.len(),
            _ => 0,
        };
        if end > 0 {
            records.push((start as u64, file[start..at].to_vec()));
            start = at + end;
        }
        at += end.max(1);
    }
    if start < file.len() {
        records.push((start as u64, file[start..].to_vec()));
    }
    records
}

/// Parses a split as a map task does: to its end, then onwards until the last record is complete.
fn split(
    file: &[u8],
    record_format: &RecordFormat,
    (begin, end): (usize, usize),
    chunk: usize,
) -> Records {
    let mut records = Records::new();
    let mut emit = |parsed: super::ParsedRecord<'_>| {
        records.push((parsed.offset, parsed.bytes.to_vec()));
        Ok(())
    };
    let mut parser = RecordParser::new(record_format, begin as u64, end as u64);
    let from = record_format.read_start(begin as u64) as usize;
    let mut more = true;
    for bytes in file[from..end].chunks(chunk) {
        more = parser.feed(bytes, &mut emit).unwrap();
    }
    let mut tail = TailScanner::new(record_format, super::LoneCr::LineEnd);
    let mut enough = false;
    for bytes in file[end..].chunks(chunk) {
        if enough {
            break;
        }
        more = parser.feed(bytes, &mut emit).unwrap();
        enough = tail.is_enough(bytes);
    }
    if enough {
        assert!(!more, "the tail scanner stopped, but the parser needs more input");
    } else {
        parser.finish(&mut emit).unwrap();
    }
    records
}

fn in_splits(file: &[u8], record_format: &RecordFormat, size: usize, chunk: usize) -> Records {
    let starts = (0..file.len()).step_by(size);
    starts
        .flat_map(|begin| {
            split(file, record_format, (begin, (begin + size).min(file.len())), chunk)
        })
        .collect()
}

/// `cargo xtask soak` raises the number of cases.
fn cases() -> u32 {
    std::env::var("PLUMERIA_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(4000)
}

fn record_format() -> impl Strategy<Value = RecordFormat> {
    prop_oneof![
        3 => Just(RecordFormat::Lines),
        1 => Just(RecordFormat::Delimited(vec![0])),
        1 => Just(RecordFormat::Delimited(b"ab".to_vec())),
        1 => Just(RecordFormat::Delimited(b"\n\na".to_vec())),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), max_shrink_iters: 10_000, ..ProptestConfig::default() })]

    #[test]
    fn splits_yield_all_records_once(
        record_format in record_format(),
        file in prop::collection::vec(prop::sample::select(b"ab\n\n\r\r\0x".to_vec()), 0..120),
        size in 1_usize..50,
        chunk in 1_usize..50,
    ) {
        prop_assert_eq!(in_splits(&file, &record_format, size, chunk), reference_parse(&file, &record_format));
    }

    #[test]
    fn arbitrary_bytes_split_into_same_lines(
        file in prop::collection::vec(any::<u8>(), 0..600),
        size in 1_usize..200,
        chunk in 1_usize..90,
    ) {
        prop_assert_eq!(in_splits(&file, &RecordFormat::Lines, size, chunk), reference_parse(&file, &RecordFormat::Lines));
    }

    #[test]
    fn fixed_records_split_at_boundaries(
        records in prop::collection::vec(any::<[u8; 5]>(), 0..60),
        size in 1_u64..60,
        chunk in 1_usize..30,
    ) {
        let file = records.concat();
        let record_format = RecordFormat::Fixed(5);
        let size = record_format.align(size + 4) as usize;
        let expected: Records =
            records.iter().enumerate().map(|(at, record)| (at as u64 * 5, record.to_vec())).collect();
        prop_assert_eq!(in_splits(&file, &record_format, size, chunk), expected);
    }
}

#[test]
fn empty_lines_and_all_line_endings() {
    let lines: Vec<_> = reference_parse(b"\na\r\n\r\nb\rc\n\n", &RecordFormat::Lines);
    let text: Vec<_> = lines.iter().map(|(_, line)| line.as_slice()).collect();
    assert_eq!(text, [&b""[..], b"a", b"", b"b", b"c", b""]);
    for size in 1..12 {
        assert_eq!(
            in_splits(b"\na\r\n\r\nb\rc\n\n", &RecordFormat::Lines, size, 1),
            lines,
            "{size}"
        );
    }
}

#[test]
fn byte_order_mark_is_skipped() {
    assert_eq!(
        in_splits(b"\xef\xbb\xbfa\nb", &RecordFormat::Lines, 100, 100),
        [(3, b"a".to_vec()), (5, b"b".to_vec())]
    );
    assert_eq!(in_splits(b"\xef\xbb\xbf\n", &RecordFormat::Lines, 100, 100), [(3, b"".to_vec())]);
}

#[test]
fn long_line_belongs_to_first_split() {
    let mut file = b"short\n".to_vec();
    file.extend(vec![b'x'; 10 << 20]);
    file.extend(b"\nlast");
    let records = in_splits(&file, &RecordFormat::Lines, 1 << 20, 64 << 10);
    let lengths: Vec<_> = records.iter().map(|(offset, line)| (*offset, line.len())).collect();
    assert_eq!(lengths, [(0, 5), (6, 10 << 20), (7 + (10 << 20), 4)]);
    assert_eq!(split(&file, &RecordFormat::Lines, (0, 1 << 20), 4096).len(), 2);
}

#[test]
fn whole_file_and_partial_fixed_record() {
    let whole = split(b"a\nb\n", &RecordFormat::Whole, (0, 4), 3);
    assert_eq!(whole, [(0, b"a\nb\n".to_vec())]);
    let mut parser = RecordParser::new(&RecordFormat::Fixed(4), 0, 6);
    assert!(parser.feed(b"abcdef", &mut |_| Ok(())).unwrap());
    let error = parser.finish(&mut |_| Ok(())).unwrap_err();
    assert!(error.to_string().contains("multiple of 4"), "{error}");
}

#[test]
fn self_overlapping_delimiter_is_not_split() {
    assert!(!RecordFormat::Delimited(b"aa".to_vec()).is_splittable());
    assert!(!RecordFormat::Delimited(b"aba".to_vec()).is_splittable());
    assert!(RecordFormat::Delimited(b"ab".to_vec()).is_splittable());
    assert!(!RecordFormat::Whole.is_splittable());
}
