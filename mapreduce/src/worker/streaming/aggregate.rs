//! Hadoop's built-in `-reducer aggregate`. Each key names its aggregator as a prefix: lines
//! `LongValueSum:visits TAB 1` produce the line `visits TAB sum`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::pipe::OutputParser;
use crate::{
    data::shuffle::order::Order,
    error::Error,
    protocol::streaming::{
        Streaming,
        encoding::Encoding,
        java,
        lines::{Format, line},
    },
    worker::{
        monitor::AttemptMonitor,
        task::{TaskContext, original_index},
    },
};

/// The running aggregate of one key.
#[derive(Debug)]
enum Aggregator {
    /// No number of 64-bit values that a job can read overflows this.
    Sum(i128),
    Float(f64),
    Max(i64),
    Min(i64),
    Last(Vec<u8>),
    First(Option<Vec<u8>>),
    Unique(BTreeSet<Vec<u8>>),
    /// Occurrences of each value.
    Histogram(BTreeMap<Vec<u8>, i128>),
}

impl Aggregator {
    /// Creates the aggregator with this Hadoop name, ignoring case.
    fn of(kind: &str) -> Option<Self> {
        Some(match kind.to_ascii_lowercase().as_str() {
            "longvaluesum" => Self::Sum(0),
            "doublevaluesum" => Self::Float(0.0),
            "longvaluemax" => Self::Max(i64::MIN),
            "longvaluemin" => Self::Min(i64::MAX),
            "stringvaluemax" => Self::Last(Vec::new()),
            "stringvaluemin" => Self::First(None),
            "uniqvaluecount" => Self::Unique(BTreeSet::new()),
            "valuehistogram" => Self::Histogram(BTreeMap::new()),
            _ => return None,
        })
    }

    /// Adds a value. Returns `None` if a number is required and cannot be parsed.
    fn add(&mut self, value: &[u8]) -> Option<()> {
        match self {
            Self::Sum(sum) => *sum += i128::from(number::<i64>(value)?),
            Self::Float(sum) => *sum += number::<f64>(value)?,
            Self::Max(max) => *max = number::<i64>(value)?.max(*max),
            Self::Min(min) => *min = number::<i64>(value)?.min(*min),
            Self::Last(last) if last.as_slice() < value => *last = value.to_vec(),
            Self::First(first) if first.as_deref().is_none_or(|first| first > value) => {
                *first = Some(value.to_vec());
            }
            Self::Last(_) | Self::First(_) => {}
            Self::Unique(values) => drop(values.insert(value.to_vec())),
            Self::Histogram(counts) => {
                // A value may end with a tab and its number of occurrences.
                let tab = memchr::memrchr(b'\t', value);
                let times = tab.map_or(Some(1), |tab| number::<i64>(&value[tab + 1..]))?;
                *counts.entry(value[..tab.unwrap_or(value.len())].to_vec()).or_default() +=
                    i128::from(times);
            }
        }
        Some(())
    }

    fn result(self) -> Vec<u8> {
        match self {
            Self::Sum(sum) => sum.to_string().into(),
            Self::Max(number) | Self::Min(number) => number.to_string().into(),
            Self::Float(number) => java::double(number).into(),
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

/// The number of distinct values, followed by the minimum, median, maximum, mean and standard
/// deviation of their occurrence counts.
fn histogram(mut counts: Vec<i128>) -> String {
    counts.sort_unstable();
    let (Some(min), Some(max)) = (counts.first(), counts.last()) else { return "0".to_owned() };
    let values = counts.len() as f64;
    let average = counts.iter().sum::<i128>() as f64 / values;
    let squares: f64 = counts.iter().map(|count| (*count as f64 - average).powi(2)).sum();
    let [average, deviation] = [average, (squares / values).sqrt()].map(java::double);
    let median = counts[counts.len() / 2];
    format!("{}\t{min}\t{median}\t{max}\t{average}\t{deviation}", counts.len())
}

/// The state of the aggregate reducer.
struct Aggregate<'a> {
    monitor: &'a AttemptMonitor,
    order: Order,
    /// Indexes of the skipped key groups.
    skip: &'a [u64],
    /// Index of the next group among those that are not skipped.
    number: u64,
    /// The current key, including its aggregator prefix.
    key: Vec<u8>,
    aggregator: Option<Aggregator>,
    lines: Vec<u8>,
}

impl Aggregate<'_> {
    fn take(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let current = &self.monitor.current;
        let invalid = |what: &str| {
            let line = line(key, value, "\t").concat();
            current.group_failed(format!("aggregate: {what}: {}", line.escape_ascii()))
        };
        if self.aggregator.is_none() || self.key != key {
            if self.aggregator.is_none() || self.order.compare(&self.key, key).is_ne() {
                current.begin_group(original_index(self.number, self.skip), key);
                self.number += 1;
            }
            self.end();
            let colon =
                memchr::memchr(b':', key).ok_or_else(|| invalid("key has no aggregator prefix"))?;
            let kind = std::str::from_utf8(&key[..colon]).ok().and_then(Aggregator::of);
            self.aggregator = Some(kind.ok_or_else(|| invalid("unknown aggregator"))?);
            self.key = key.to_vec();
        }
        let added = self.aggregator.as_mut().and_then(|aggregator| aggregator.add(value));
        added.ok_or_else(|| invalid("value is not a number of at most 64 bits"))
    }

    /// Emits the result for the current key.
    fn end(&mut self) {
        let Some(aggregator) = self.aggregator.take() else { return };
        let colon = memchr::memchr(b':', &self.key).unwrap_or_default();
        for part in line(&self.key[colon + 1..], &aggregator.result(), "\t") {
            self.lines.extend_from_slice(part);
        }
    }
}

/// Runs in place of a reducer program: reads sorted lines and writes one line per key.
pub(crate) async fn run(
    ctx: &TaskContext,
    program: &Streaming,
    skip: &[u64],
    mut from: mpsc::Receiver<Result<Bytes, Error>>,
    to: mpsc::Sender<Bytes>,
) -> Result<(), Error> {
    let format =
        Format { separator: program.reduce_input.clone(), fields: program.map_output.fields };
    let mut parser = OutputParser::new(Encoding::Text, (&format, None), None);
    let (monitor, order) = (ctx.monitor.as_ref(), ctx.route().order);
    let (key, aggregator, lines) = Default::default();
    let mut aggregate = Aggregate { monitor, order, skip, number: 0, key, aggregator, lines };
    while let Some(bytes) = from.recv().await {
        parser.feed(&bytes?, &mut |key, value| aggregate.take(key, value))?;
        let lines = std::mem::take(&mut aggregate.lines);
        if !lines.is_empty() && to.send(lines.into()).await.is_err() {
            return Ok(());
        }
    }
    parser.finish(&mut |key, value| aggregate.take(key, value))?.check()?;
    aggregate.end();
    // A receiver that has gone away reports its own error.
    let _ = to.send(aggregate.lines.into()).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Aggregator;

    fn aggregator(kind: &str, values: &[&str]) -> String {
        let mut aggregator = Aggregator::of(kind).unwrap();
        values.iter().for_each(|value| aggregator.add(value.as_bytes()).unwrap());
        String::from_utf8(aggregator.result()).unwrap()
    }

    #[test]
    fn aggregators_match_hadoop() {
        for (kind, result) in [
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
            assert_eq!(aggregator(kind, &["10", "-5", "9", "10"]), result, "{kind}");
        }
        assert_eq!(aggregator("ValueHistogram", &["a\t3", "a\t1", "b"]), "2\t1\t4\t4\t2.5\t1.5");
        let sum = aggregator("LongValueSum", &["9000000000000000000"; 3]);
        assert_eq!(sum, "27000000000000000000");
        assert!(Aggregator::of("Sum").is_none());
        assert!(Aggregator::Sum(0).add(b"1.5").is_none());
    }
}
