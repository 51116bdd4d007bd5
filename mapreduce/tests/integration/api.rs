//! Tests of the typed job API, with in-process workers and local files. Tests whose functions
//! crash need the real world, which alone catches that.

use mapreduce::{
    Emitter, Error, Fixed, IdentityReducer, InputFormat, Job, JobRegistry, JobSpec, KeyValueLines,
    Mapper, OutputFormat, Partitioner, Program, Record, RecordFormat, Reducer, Submission, Summary,
    Text, TextLines, Values, Watch, WholeFile, run_local,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use world::testing::{test_world, virtual_time};

/// Runs the job from `make` on `input` (name, content). Returns the summary and the output parts.
async fn run(
    make: impl Fn(&[String]) -> Result<Job, Error> + Send + Sync + 'static,
    input: &[(&str, &[u8])],
    change: impl FnOnce(&mut JobSpec),
) -> Result<(Summary, Vec<String>), Error> {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::create_dir(path("in")).unwrap();
    for (name, content) in input {
        std::fs::write(path(&format!("in/{name}")), content).unwrap();
    }
    let mut spec = JobSpec {
        program: Program::Native { name: "mine".to_owned(), arguments: vec!["7".to_owned()] },
        inputs: vec![path("in")],
        output: path("out"),
        reduces: 2,
        // A backup of a slow attempt would change the count of failures.
        backups: (false, false),
        ..JobSpec::default()
    };
    change(&mut spec);
    let programs = JobRegistry::default().with("mine", make);
    let submission = Submission { spec, uploads: Vec::new(), programs };
    let scratch = dir.path().join("scratch");
    let summary = run_local(&test_world(), (&scratch, 2), submission, &Watch::default()).await?;
    let part = |number| std::fs::read_to_string(path(&format!("out/part-{number:05}"))).ok();
    Ok((summary, (0..).map_while(part).collect()))
}

/// Maps lines of the form place, tab, temperature.
#[derive(Clone)]
struct Temperatures;

impl Mapper for Temperatures {
    type Input = KeyValueLines;
    type Key = (Text, i64);
    type Value = ();

    fn map(
        &mut self,
        record: &Record<'_, KeyValueLines>,
        out: &mut Emitter<'_, (Text, i64), ()>,
    ) -> Result<(), Error> {
        let text =
            |bytes| std::str::from_utf8(bytes).map_err(|error| Error::Job(error.to_string()));
        let (place, number) = (text(record.data.0)?, text(record.data.1)?);
        let number =
            number.parse().map_err(|_| Error::Job(format!("{number:?} is not a number")))?;
        out.emit((place, number), ())
    }
}

/// Partitions places by the length of their name.
struct ByLength;

impl Partitioner<(Text, i64)> for ByLength {
    fn partition(&self, (place, _): (&str, i64), partitions: u32) -> u32 {
        place.len() as u32 % partitions
    }
}

fn temperatures(arguments: &[String]) -> Result<Job, Error> {
    assert_eq!(arguments, ["7"]);
    Ok(Job::builder(Temperatures, IdentityReducer::default()).partition(ByLength).into())
}

const MEASURED: &[u8] = b"ab\t5\nabc\t-3\nab\t-20\nabc\t0\nab\t10\n";

#[virtual_time(threads)]
#[test]
async fn pair_keys_sort_and_partition() {
    let (_, parts) = run(temperatures, &[("a", MEASURED)], |_| {}).await.unwrap();
    assert_eq!(parts, ["ab\t-20\nab\t5\nab\t10\n", "abc\t-3\nabc\t0\n"]);
}

#[virtual_time(threads)]
#[test]
async fn bad_record_is_reported_or_skipped() {
    let input = [("a", &b"ab\t5\nab\twarm\n"[..])];
    let error = run(temperatures, &input, |_| {}).await.unwrap_err().to_string();
    assert!(error.contains("\"warm\" is not a number") && error.contains("byte 5"), "{error}");
    let (summary, parts) = run(temperatures, &input, |spec| spec.skip = 1).await.unwrap();
    assert_eq!((parts.concat().as_str(), summary.failures), ("ab\t5\n", 2));
}

/// Emits each line, but crashes on the lines `abort` and `recursion`.
#[derive(Clone)]
struct Crashing;

impl Mapper for Crashing {
    type Input = TextLines;
    type Key = Text;
    type Value = ();

    fn map(
        &mut self,
        record: &Record<'_, TextLines>,
        out: &mut Emitter<'_, Text, ()>,
    ) -> Result<(), Error> {
        #[expect(unconditional_recursion, reason = "overflows the stack on purpose")]
        fn deeper(depth: u64) -> u64 {
            std::hint::black_box(deeper(std::hint::black_box(depth + 1))) + 1
        }
        match record.data {
            "abort" => std::process::abort(),
            "recursion" => out.emit(&deeper(0).to_string(), ()),
            line => out.emit(line, ()),
        }
    }
}

#[tokio::test]
async fn crashing_record_is_reported_or_skipped() {
    let make = |_: &[String]| Ok(Job::builder(Crashing, IdentityReducer::default()).into());
    // More input than the queues hold, so the reader must not wait for the crashed function.
    let rest = format!("{}\n", "x".repeat(99)).repeat(200 << 10);
    for (what, signal) in [("abort", "SIGABRT"), ("recursion", "SIGSEGV")] {
        let text = format!("line\n{what}\n{rest}");
        for reduces in [0, 2] {
            let change = |skip| {
                move |spec: &mut JobSpec| {
                    (spec.skip, spec.reduces) = (skip, reduces);
                }
            };
            let input = [("a", text.as_bytes())];
            let error = run(make, &input, change(0)).await.unwrap_err().to_string();
            assert!(error.contains(signal) && error.contains("byte 5"), "{error}");
            let (summary, parts) = run(make, &input, change(1)).await.unwrap();
            assert_eq!((parts.concat().len(), summary.failures), (rest.len() + 5, 2));
        }
    }
}

/// An identity function that hangs on the line `endless` in the named stage.
#[derive(Clone)]
struct Hanging(&'static str);

impl Hanging {
    fn at(&self, function: &str, line: &str) {
        if self.0 == function && line == "endless" {
            loop {
                std::thread::park();
            }
        }
    }
}

impl Mapper for Hanging {
    type Input = TextLines;
    type Key = Text;
    type Value = ();

    fn map(
        &mut self,
        record: &Record<'_, TextLines>,
        out: &mut Emitter<'_, Text, ()>,
    ) -> Result<(), Error> {
        self.at("map", record.data);
        out.emit(record.data, ())
    }
}

/// The reducer or combiner counterpart of [`Hanging`].
#[derive(Clone)]
struct HangingReducer(Hanging, &'static str);

impl Reducer for HangingReducer {
    type Key = Text;
    type Value = ();
    type OutKey = Text;
    type OutValue = ();

    fn reduce(
        &mut self,
        key: &str,
        _: &mut Values<'_, ()>,
        out: &mut Emitter<'_, Text, ()>,
    ) -> Result<(), Error> {
        self.0.at(self.1, key);
        out.emit(key, ())
    }
}

#[virtual_time(threads)]
#[test]
async fn hung_function_times_out_and_is_skipped() {
    // More input than the queues hold, so the reader must not wait for the hung function.
    let long = "x".repeat(4 << 20);
    let text = format!("first\nendless\n{}", format!("{long}\n").repeat(8));
    let input = [("a", text.as_bytes())];
    for (function, place) in
        [("map", "byte 6 of "), ("combine", "the split of "), ("reduce", "the key endless: ")]
    {
        let make = move |_: &[String]| {
            let (combine, reduce) = (
                HangingReducer(Hanging(function), "combine"),
                HangingReducer(Hanging(function), "reduce"),
            );
            Ok(Job::builder(Hanging(function), reduce).combine(combine).into())
        };
        let change = |(skip, attempts)| {
            move |spec: &mut JobSpec| {
                spec.timeout = Duration::from_secs(2);
                (spec.skip, spec.skip_groups, spec.attempts) = (skip, skip, (attempts, attempts));
            }
        };
        let error = run(make, &input, change((0, 1))).await.unwrap_err().to_string();
        assert!(error.contains(place) && error.contains("mapreduce.task.timeout"), "{error}");
        if function != "combine" {
            let (summary, parts) = run(make, &input, change((1, 4))).await.unwrap();
            let mut lines: Vec<_> = parts.iter().flat_map(|part| part.lines()).collect();
            lines.sort_unstable();
            assert!(lines == ["first", &long], "{} lines", lines.len());
            assert_eq!(summary.failures, 2);
        }
    }
}

/// Fails on the key `endless` the first time, and hangs on it afterwards.
#[derive(Clone, Default)]
struct FailsThenHangs(Arc<AtomicBool>);

impl Reducer for FailsThenHangs {
    type Key = Text;
    type Value = ();
    type OutKey = Text;
    type OutValue = ();

    fn reduce(
        &mut self,
        key: &str,
        values: &mut Values<'_, ()>,
        out: &mut Emitter<'_, Text, ()>,
    ) -> Result<(), Error> {
        if key == "endless" && !self.0.swap(true, Ordering::Relaxed) {
            return Err(Error::Job("first failure".to_owned()));
        }
        HangingReducer(Hanging("reduce"), "reduce").reduce(key, values, out)
    }
}

/// The second attempt hangs long enough to get a backup, which starts without a skip list.
#[virtual_time(threads)]
#[test]
async fn backup_is_cancelled_when_key_is_skipped() {
    let reducer = FailsThenHangs::default();
    let make = move |_: &[String]| Ok(Job::builder(Hanging("reduce"), reducer.clone()).into());
    let change = |spec: &mut JobSpec| {
        (spec.timeout, spec.skip_groups) = (Duration::from_secs(3), 1);
        spec.backups = (true, true);
    };
    let (summary, parts) = run(make, &[("a", b"first\nendless\n")], change).await.unwrap();
    assert_eq!((parts.concat().as_str(), summary.failures), ("first\n", 2));
}

struct OutOfRange;

impl Partitioner<(Text, i64)> for OutOfRange {
    fn partition(&self, _: (&str, i64), partitions: u32) -> u32 {
        partitions
    }
}

#[virtual_time(threads)]
#[test]
async fn out_of_range_partition_is_an_error() {
    let make = |_: &[String]| {
        Ok(Job::builder(Temperatures, IdentityReducer::default()).partition(OutOfRange).into())
    };
    let error = run(make, &[("a", MEASURED)], |_| {}).await.unwrap_err().to_string();
    assert!(error.contains("chose partition 2"), "{error}");
}

#[virtual_time(threads)]
#[test]
async fn total_order_sorts_across_parts() {
    let make = |_: &[String]| {
        Ok(Job::builder(Temperatures, IdentityReducer::default()).total_order().into())
    };
    let lines: String =
        (0..4000_i64).map(|n| format!("x\t{}\n", (n * 7919 % 4001) - 2000)).collect();
    let change = |spec: &mut JobSpec| {
        spec.reduces = 4;
        spec.split_bytes = 3000;
    };
    let (_, parts) = run(make, &[("a", lines.as_bytes())], change).await.unwrap();
    let numbers: Vec<i64> = parts.concat().lines().map(|line| line[2..].parse().unwrap()).collect();
    assert_eq!(numbers.len(), 4000);
    assert!(numbers.is_sorted());
    assert!(parts.iter().all(|part| part.lines().count() > 500), "the ranges are uneven");
}

/// Emits each record as formatted by the given function, with a running count.
#[derive(Clone)]
struct Formatter<I>(fn(&mut String, &Record<'_, I>), u64)
where
    I: InputFormat;

impl<I: InputFormat> Mapper for Formatter<I> {
    type Input = I;
    type Key = Text;
    type Value = u64;

    fn map(
        &mut self,
        record: &Record<'_, I>,
        out: &mut Emitter<'_, Text, u64>,
    ) -> Result<(), Error> {
        let mut text = String::new();
        (self.0)(&mut text, record);
        self.1 += 1;
        out.emit(&text, self.1)
    }

    fn finish(&mut self, out: &mut Emitter<'_, Text, u64>) -> Result<(), Error> {
        out.count("mine", "records", self.1);
        out.emit("end", self.1)
    }
}

/// Runs a map-only job of [`Formatter`].
async fn run_formatter<I: InputFormat + Clone>(
    show: fn(&mut String, &Record<'_, I>),
    content: &[u8],
    format: OutputFormat,
) -> Result<String, Error> {
    let make = move |_: &[String]| {
        Ok(Job::builder(Formatter(show, 0), IdentityReducer::default()).output(format).into())
    };
    let rule = make(&[]).map(|job: Job| job.record_format())?;
    let change = |spec: &mut JobSpec| {
        spec.reduces = 0;
        spec.records = rule.unwrap_or(RecordFormat::Lines);
    };
    let (summary, parts) = run(make, &[("a", content)], change).await?;
    assert_eq!(
        summary.counters.get("mine", "records").unsigned_abs(),
        summary.counters.framework("Map input records")
    );
    Ok(parts.concat())
}

#[virtual_time(threads)]
#[test]
async fn input_formats_parse_records() {
    let fixed = run_formatter::<Fixed<3>>(
        |text, record| text.extend(record.data.iter().map(|byte| char::from(*byte + 1))),
        b"abcdef",
        OutputFormat::LINES,
    );
    assert_eq!(fixed.await.unwrap(), "bcd\t1\nefg\t2\nend\t2\n");
    let whole = run_formatter::<WholeFile>(
        |text, record| text.push_str(&record.data.len().to_string()),
        b"a\nb\n",
        OutputFormat::NUL_SEPARATED,
    );
    assert_eq!(whole.await.unwrap(), "4\t1\0end\t1\0");
    let lines = run_formatter::<TextLines>(
        |text, record| text.push_str(record.data),
        "\u{e4}\n".as_bytes(),
        OutputFormat::RECORDS,
    );
    assert_eq!(lines.await.unwrap(), "\u{e4}1end1");
    let bad = run_formatter::<TextLines>(|_, _| {}, b"fine\n\xff\n", OutputFormat::LINES)
        .await
        .unwrap_err();
    assert!(
        bad.to_string().contains("not valid UTF-8") && bad.to_string().contains("byte 5"),
        "{bad}"
    );
}

/// Emits the maximum value of each key. Also serves as a combiner.
#[derive(Clone)]
struct Largest;

impl Reducer for Largest {
    type Key = Text;
    type Value = u64;
    type OutKey = Text;
    type OutValue = u64;

    fn reduce(
        &mut self,
        key: &str,
        values: &mut Values<'_, u64>,
        out: &mut Emitter<'_, Text, u64>,
    ) -> Result<(), Error> {
        let mut largest = 0;
        while let Some(value) = values.next()? {
            largest = largest.max(value);
        }
        out.emit(key, largest)
    }
}

#[virtual_time(threads)]
#[test]
async fn combiner_reduces_record_count() {
    let mapper = || Formatter::<TextLines>(|text, record| text.push_str(record.data), 0);
    let plain = move |_: &[String]| Ok(Job::builder(mapper(), Largest).into());
    let combined = move |_: &[String]| Ok(Job::builder(mapper(), Largest).combine(Largest).into());
    let input = [("a", "x\ny\n".repeat(500).into_bytes())];
    let input: Vec<_> = input.iter().map(|(name, text)| (*name, text.as_slice())).collect();
    let (all, expected) = run(plain, &input, |_| {}).await.unwrap();
    let (few, parts) = run(combined, &input, |_| {}).await.unwrap();
    assert_eq!(parts, expected);
    let mut lines: Vec<&str> = parts.iter().flat_map(|part| part.lines()).collect();
    lines.sort_unstable();
    assert_eq!(lines, ["end\t1000", "x\t999", "y\t1000"]);
    let reduced = |summary: &Summary| summary.counters.framework("Reduce input records");
    assert_eq!((reduced(&all), reduced(&few)), (1001, 3));
}

/// Emits nothing. Fails on `bad`, panics on `worse` and aborts on `worst`.
#[derive(Clone)]
struct FailingReducer;

impl Reducer for FailingReducer {
    type Key = Text;
    type Value = u64;
    type OutKey = Text;
    type OutValue = u64;

    fn reduce(
        &mut self,
        key: &str,
        _: &mut Values<'_, u64>,
        _: &mut Emitter<'_, Text, u64>,
    ) -> Result<(), Error> {
        assert_ne!(key, "worse", "reducer panic");
        if key == "worst" {
            std::process::abort();
        }
        if key == "bad" { Err(Error::Job("reducer error".to_owned())) } else { Ok(()) }
    }
}

const BAD_KEYS: [(&str, &str); 3] =
    [("bad", "reducer error"), ("worse", "reducer panic"), ("worst", "SIGABRT")];

fn failing_job(_: &[String]) -> Result<Job, Error> {
    let lines = Formatter::<TextLines>(|text, record| text.push_str(record.data), 0);
    Ok(Job::builder(lines, FailingReducer).into())
}

#[tokio::test]
async fn failed_reduce_reports_the_key() {
    for (word, reason) in BAD_KEYS {
        let input = format!("good\n{word}\n");
        let error =
            run(failing_job, &[("a", input.as_bytes())], |_| {}).await.unwrap_err().to_string();
        assert!(error.contains(&format!("the key {word}: ")) && error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn bad_keys_are_skipped_if_allowed() {
    // The mapper adds `end`.
    let input = "bad\ngood\nworse\nbad\nworst\nzebra\n";
    let change =
        |skip_groups| move |spec: &mut JobSpec| (spec.skip_groups, spec.reduces) = (skip_groups, 1);
    let (summary, _) = run(failing_job, &[("a", input.as_bytes())], change(3)).await.unwrap();
    let counted = ["Reduce skipped groups", "Reduce skipped records", "Reduce input groups"];
    assert_eq!(counted.map(|name| summary.counters.framework(name)), [3, 4, 3]);
    assert_eq!(summary.failures, 6);
    let skips = summary.skips.iter().map(|skip| (skip.task.as_str(), skip.describe()));
    let groups = ["group 0", "group 3", "group 4"].map(|group| ("reduce 0", group.to_owned()));
    assert!(skips.eq(groups), "{:?}", summary.skips);
    for (skip, (word, reason)) in summary.skips.iter().zip(BAD_KEYS) {
        let named = skip.reason.contains(&format!("the key {word}: "));
        assert!(named && skip.reason.contains(reason), "{skip:?}");
    }
    let error =
        run(failing_job, &[("a", input.as_bytes())], change(2)).await.unwrap_err().to_string();
    assert!(error.contains("reduce 0 failed 4 times"), "{error}");
}

#[virtual_time(threads)]
#[test]
async fn unknown_job_lists_registered_jobs() {
    let change = |spec: &mut JobSpec| {
        spec.program = Program::Native { name: "yours".to_owned(), arguments: Vec::new() };
    };
    let error = run(temperatures, &[("a", MEASURED)], change).await.unwrap_err().to_string();
    assert!(error.contains("\"yours\"") && error.contains("mine"), "{error}");
}
