//! Every mapper must get the header and whole rows, and all mappers together each row once.

use proptest::prelude::{Strategy, any, prop, prop_assert, prop_assert_eq, proptest};

use super::{Line, Rows, bounds::Bounds};
use crate::data::input::record::{ParsedRecord, RecordFormat, RecordParser};

/// Calls `visit` with the lines of `bytes`, which start at `offset` and arrive `chunk` at a time.
fn lines(bytes: &[u8], offset: u64, chunk: usize, mut visit: impl FnMut(ParsedRecord<'_>)) {
    let mut parser =
        RecordParser::from_record_start(&RecordFormat::Lines, offset).keep_line_ends(true);
    let mut emit = |line: ParsedRecord<'_>| {
        visit(line);
        Ok(())
    };
    for chunk in bytes.chunks(chunk) {
        parser.feed(chunk, &mut emit).unwrap();
    }
    parser.finish(&mut emit).unwrap();
}

/// What each mapper reads, and the number of rows that they count.
fn mapper_inputs(file: &[u8], target: u64, chunk: usize) -> (Vec<String>, usize) {
    inputs_with_header(file, (target, chunk), None)
}

fn inputs_with_header(
    file: &[u8],
    (target, chunk): (u64, usize),
    records: Option<u64>,
) -> (Vec<String>, usize) {
    let mut bounds = Bounds::new(file.len() as u64, target, records);
    lines(file, 0, chunk, |line| bounds.add(line));
    let (header_length, ranges) = bounds.finish();
    let (mut inputs, mut count) = (Vec::new(), 0);
    for range in ranges {
        let mut rows = Rows::new(records.unwrap_or(1));
        let mut input = Vec::new();
        let header = 0..header_length.min(range.start);
        for part in [header, range] {
            lines(&file[part.start as usize..part.end as usize], part.start, chunk, |line| {
                let (kind, parts) = rows.next(line.bytes);
                count += usize::from(kind == Line::Row);
                input.extend(parts.concat());
            });
        }
        inputs.push(String::from_utf8(input).unwrap());
    }
    (inputs, count)
}

fn field() -> impl Strategy<Value = String> {
    let characters =
        prop::sample::select(vec!["a", "\u{e9}", " ", ",", ";", "\"", "\n", "\r\n", "\r"]);
    prop::collection::vec(characters, 0..6).prop_map(|parts| parts.concat())
}

/// Asserts that each input is the header and some whole rows.
fn assert_whole_rows(inputs: &[String], header: &str, rows: &[String]) {
    let mut rows = rows.iter();
    for input in inputs {
        let mut rest = input.strip_prefix(header).unwrap_or_else(|| panic!("{input:?}"));
        while !rest.is_empty() {
            rest = rest.strip_prefix(rows.next().unwrap()).unwrap_or_else(|| panic!("{inputs:?}"));
        }
    }
    assert_eq!(rows.next(), None);
}

proptest! {
    #[test]
    fn regular_files_are_split_between_rows(
        table in prop::collection::vec([field(), field(), field()], 0..30),
        delimiter in prop::sample::select(vec![",", ";", "\t", "|"]),
        end in prop::sample::select(vec!["\n", "\r\n", "\r"]),
        (has_mark, has_last_end) in any::<(bool, bool)>(),
        (target, chunk) in (1_u64..60, 3_usize..40),
    ) {
        let quote = |field: &String| match field.contains(|c: char| !c.is_alphabetic()) {
            true => format!("\"{}\"", field.replace('"', "\"\"")),
            false => field.clone(),
        };
        let header = ["id", "\"two\r\nlines\"", "c"].join(delimiter);
        let rows: Vec<_> = table.iter().map(|row| row.each_ref().map(quote).join(delimiter)).collect();
        let records = [std::slice::from_ref(&header), &rows].concat().join(end);
        let mark = if has_mark { "\u{feff}" } else { "" };
        let file = format!("{mark}{records}{}", if has_last_end { end } else { "" });
        let (inputs, count) = mapper_inputs(file.as_bytes(), target, chunk);
        let with_lf: Vec<_> = rows.iter().map(|row| format!("{row}\n")).collect();
        assert_whole_rows(&inputs, &format!("{header}\n"), &with_lf);
        prop_assert_eq!(count, rows.len());
        prop_assert!(target > 1 || inputs.len() == rows.len().max(1), "{inputs:?}");
    }
}

#[test]
fn rows_are_counted_whichever_delimiter_is_most_frequent() {
    let file = format!("id;Name, Vorname, Titel\n{}", "1;\"a\nb\"\n".repeat(4));
    assert_eq!(mapper_inputs(file.as_bytes(), 1000, 7).1, 4);
}

#[test]
fn no_dialect_is_split_inside_a_row() {
    for (header, row) in [
        ("a,b\n", "1,\"say \\\"\nhello\\\"\"\n"),
        ("a,b\n", "\"C:\\\",\"x\ny\"\n"),
        ("a, b\n", "1, \"x\ny\"\n"),
        ("a b\n", "1 \"x\ny\"\n"),
        ("a,b\n", "3.5\" disk,\"x\ny\"\n"),
        ("a;b,c\n", "3.5\" disk;\"x\ny\"\n"),
        ("\"a, b\nc\";d\n", "3.5\" disk;\"x\ny\"\n"),
        ("a\tb\n", "\"unclosed\t1\n"),
        ("a\tb\n", "1\tx\\\ny\n"),
    ] {
        let rows = vec![row.to_owned(); 9];
        for records in [None, Some(1)] {
            let file = header.to_owned() + &rows.concat();
            assert_whole_rows(
                &inputs_with_header(file.as_bytes(), (1, 7), records).0,
                header,
                &rows,
            );
        }
    }
}

#[test]
fn quoted_line_breaks_arrive_unchanged_in_every_dialect() {
    for (header, row) in [
        ("id;Name, Vorname, Titel;note", "1;x;\"a\r\nb\rc\""),
        ("Name, Vorname\tnote", "x\t\"a\r\nb\rc\""),
        ("a|b|c,note", "x,\"a\r\nb\rc\""),
        ("a, b", "1, \"a\r\nb\rc\""),
        ("a,b", "1,\"\\\"a\r\nb\rc\\\"\""),
        ("a,b", "3.5\" disk,\"a\r\nb\rc\""),
        ("\"a\nb\";c", "3.5\" disk;\"a\r\nb\rc\""),
        ("Sales\r\na;b", "1;\"a\r\nb\rc\""),
    ] {
        let file = format!("{header}\r\n{}", format!("{row}\r\n").repeat(4));
        for target in [1, 1000] {
            let inputs = mapper_inputs(file.as_bytes(), target, 7).0.concat();
            assert_eq!(inputs.matches(row).count(), 4, "{inputs:?}");
        }
    }
}

#[test]
fn file_with_a_doubtful_header_is_not_split() {
    for start in [
        "",
        "\n",
        "# made by a,b\n",
        "sep=,\n",
        "Sales\n",
        "a\",b\n",
        "\u{feff}#,\n",
        "Sales,\n",
        "\"Sales, 2026\"\n",
        "Sales,2026\n",
        "x,y\n",
        "a,b,c\n",
    ] {
        let file = format!("{start}a,b\n{}", "1,2\n".repeat(5));
        let expected = if start.is_empty() { 5 } else { 1 };
        assert_eq!(mapper_inputs(file.as_bytes(), 1, 7).0.len(), expected, "{start:?}");
    }
}

#[test]
fn user_gives_the_number_of_leading_records() {
    for (header, records) in [("", 0), ("Sales;\na;b\n", 2), ("\n\"Sales\nreport\"\n\n1;2\n", 4)] {
        let rows = vec!["1;\"a\nb\"\n".to_owned(); 5];
        let file = header.to_owned() + &rows.concat();
        let (inputs, count) = inputs_with_header(file.as_bytes(), (1, 7), Some(records));
        assert_whole_rows(&inputs, header, &rows);
        assert_eq!((inputs.len(), count), (5, 5), "{header:?}");
    }
}
