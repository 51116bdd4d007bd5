//! `-reducer aggregate`: Hadoop's reducer that needs no program. With each key the mapper says how its values are put
//! together: `LongValueSum:visits`, tab, `1` becomes `visits`, tab, and the sum. Where the lines are from is not known here.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::pipe::Heard;
use crate::{
    data::shuffle::order::Order,
    error::Error,
    protocol::streaming::{
        Streaming,
        lines::{Format, line},
    },
    worker::{
        monitor::Gauge,
        task::{Bench, among_all},
    },
};

/// What stands for a program.
pub(crate) const NAME: &str = "aggregate";

/// What the values of one key have come to.
#[derive(Debug)]
enum Total {
    Sum(i64),
    Float(f64),
    Most(i64),
    Least(i64),
    Last(Vec<u8>),
    First(Option<Vec<u8>>),
    Unique(BTreeSet<Vec<u8>>),
    /// How often each value came.
    Histogram(BTreeMap<Vec<u8>, i64>),
}

impl Total {
    /// Of no value yet; `kind` is one of Hadoop's names, in whatever case.
    fn of(kind: &str) -> Option<Self> {
        Some(match kind.to_ascii_lowercase().as_str() {
            "longvaluesum" => Self::Sum(0),
            "doublevaluesum" => Self::Float(0.0),
            "longvaluemax" => Self::Most(i64::MIN),
            "longvaluemin" => Self::Least(i64::MAX),
            "stringvaluemax" => Self::Last(Vec::new()),
            "stringvaluemin" => Self::First(None),
            "uniqvaluecount" => Self::Unique(BTreeSet::new()),
            "valuehistogram" => Self::Histogram(BTreeMap::new()),
            _ => return None,
        })
    }

    /// One more value; `None` if it is no number where there should be one.
    fn add(&mut self, value: &[u8]) -> Option<()> {
        match self {
            // As Java's numbers do.
            Self::Sum(sum) => *sum = sum.wrapping_add(number(value)?),
            Self::Float(sum) => *sum += number::<f64>(value)?,
            Self::Most(most) => *most = number::<i64>(value)?.max(*most),
            Self::Least(least) => *least = number::<i64>(value)?.min(*least),
            Self::Last(last) if last.as_slice() < value => *last = value.to_vec(),
            Self::First(first) if first.as_deref().is_none_or(|first| first > value) => {
                *first = Some(value.to_vec());
            }
            Self::Last(_) | Self::First(_) => {}
            Self::Unique(values) => drop(values.insert(value.to_vec())),
            Self::Histogram(counts) => {
                // A value may bring a number with it: so often it came.
                let tab = memchr::memrchr(b'\t', value);
                let times = tab.map_or(Some(1), |tab| number(&value[tab + 1..]))?;
                *counts.entry(value[..tab.unwrap_or(value.len())].to_vec()).or_default() += times;
            }
        }
        Some(())
    }

    fn told(self) -> Vec<u8> {
        match self {
            Self::Sum(number) | Self::Most(number) | Self::Least(number) => {
                number.to_string().into()
            }
            Self::Float(number) => float(number).into(),
            Self::Last(text) => text,
            Self::First(text) => text.unwrap_or_default(),
            Self::Unique(values) => values.len().to_string().into(),
            Self::Histogram(counts) => histogram(counts.into_values().collect()).into(),
        }
    }
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.trim().parse().ok()
}

/// As Java writes it: always with a point, and with an exponent where it is very large or small.
fn float(number: f64) -> String {
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }
    let text = format!("{number:e}");
    match text.split_once('e') {
        Some((digits, exponent)) if digits.contains('.') => format!("{digits}E{exponent}"),
        Some((digits, exponent)) => format!("{digits}.0E{exponent}"),
        None if number.is_nan() => "NaN".to_owned(),
        None => text.replace("inf", "Infinity"),
    }
}

/// How many different values there were, and of how often they came the least, the median, the most, the average and the
/// standard deviation.
fn histogram(mut counts: Vec<i64>) -> String {
    counts.sort_unstable();
    let (Some(least), Some(most)) = (counts.first(), counts.last()) else { return "0".to_owned() };
    let values = counts.len() as f64;
    let average = counts.iter().sum::<i64>() as f64 / values;
    let squares: f64 = counts.iter().map(|count| (*count as f64 - average).powi(2)).sum();
    let [average, deviation] = [average, (squares / values).sqrt()].map(float);
    let median = counts[counts.len() / 2];
    format!("{}\t{least}\t{median}\t{most}\t{average}\t{deviation}", counts.len())
}

/// The key that is at its turn.
struct Aggregate<'a> {
    gauge: &'a Gauge,
    order: Order,
    /// Key groups that it does not see.
    skip: &'a [u64],
    /// Of the next group that it sees.
    number: u64,
    /// As the mapper wrote it: kind, colon, key.
    key: Vec<u8>,
    total: Option<Total>,
    lines: Vec<u8>,
}

impl Aggregate<'_> {
    fn take(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let current = &self.gauge.current;
        let wrong = |what: &str| {
            let line = line(key, value, "\t").concat();
            current.group_failed(format!("aggregate: {what}: {}", line.escape_ascii()))
        };
        if self.total.is_none() || self.key != key {
            if self.total.is_none() || self.order.compare(&self.key, key).is_ne() {
                current.begin_group(among_all(self.number, self.skip), key);
                self.number += 1;
            }
            self.end();
            let colon = memchr::memchr(b':', key).ok_or_else(|| wrong("a key without a kind"))?;
            let kind = std::str::from_utf8(&key[..colon]).ok().and_then(Total::of);
            self.total = Some(kind.ok_or_else(|| wrong("no such kind of total"))?);
            self.key = key.to_vec();
        }
        let added = self.total.as_mut().and_then(|total| total.add(value));
        added.ok_or_else(|| wrong("no number"))
    }

    /// No more values of this key come.
    fn end(&mut self) {
        let Some(total) = self.total.take() else { return };
        let colon = memchr::memchr(b':', &self.key).unwrap_or_default();
        for part in line(&self.key[colon + 1..], &total.told(), "\t") {
            self.lines.extend_from_slice(part);
        }
    }
}

/// Takes the place of a reducer's program: reads sorted lines, writes one for each key.
pub(crate) async fn all(
    bench: &Bench,
    program: &Streaming,
    skip: &[u64],
    mut from: mpsc::Receiver<Result<Bytes, Error>>,
    to: mpsc::Sender<Bytes>,
) -> Result<(), Error> {
    let format =
        Format { separator: program.reduce_input.clone(), fields: program.map_output.fields };
    let mut heard = Heard::new(&format);
    let (gauge, order) = (bench.gauge.as_ref(), bench.route().order);
    let (key, total, lines) = Default::default();
    let mut aggregate = Aggregate { gauge, order, skip, number: 0, key, total, lines };
    while let Some(bytes) = from.recv().await {
        heard.feed(&bytes?, &mut |key, value| aggregate.take(key, value))?;
        let lines = std::mem::take(&mut aggregate.lines);
        if !lines.is_empty() && to.send(lines.into()).await.is_err() {
            return Ok(());
        }
    }
    heard.finish(&mut |key, value| aggregate.take(key, value))?;
    aggregate.end();
    // Whoever does not listen any more says why itself.
    let _ = to.send(aggregate.lines.into()).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Total, float};

    fn total(kind: &str, values: &[&str]) -> String {
        let mut total = Total::of(kind).unwrap();
        values.iter().for_each(|value| total.add(value.as_bytes()).unwrap());
        String::from_utf8(total.told()).unwrap()
    }

    #[test]
    fn every_kind_of_total_is_told_as_by_hadoop() {
        for (kind, told) in [
            ("LongValueSum", "24"),
            ("longvaluesum", "24"),
            ("DoubleValueSum", "24.0"),
            ("LongValueMax", "10"),
            ("LongValueMin", "-5"),
            ("StringValueMax", "9"),
            ("StringValueMin", "-5"),
            ("UniqValueCount", "3"),
            ("ValueHistogram", "3\t1\t1\t2\t1.3333333333333333\t0.4714045207910317"),
        ] {
            assert_eq!(total(kind, &["10", "-5", "9", "10"]), told, "{kind}");
        }
        assert_eq!(total("ValueHistogram", &["a\t3", "a\t1", "b"]), "2\t1\t4\t4\t2.5\t1.5");
        assert!(Total::of("Sum").is_none());
        assert!(Total::Sum(0).add(b"1.5").is_none());
    }

    #[test]
    fn numbers_with_a_point_look_as_in_java() {
        for (number, text) in [
            (0.0, "0.0"),
            (1_234_567.0, "1234567.0"),
            (0.001, "0.001"),
            (1e7, "1.0E7"),
            (-1.5e-7, "-1.5E-7"),
            (f64::NEG_INFINITY, "-Infinity"),
            (f64::NAN, "NaN"),
        ] {
            assert_eq!(float(number), text);
        }
    }
}
