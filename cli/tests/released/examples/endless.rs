//! A job binary whose function never returns from some records, as a faulty library might: what becomes of the processes
//! that run it is tested with it. All other lines are passed on.
//!
//! ```text
//! endless run --local --task-timeout 1s --skip 3 LINES OUT
//! ```

use plumeria_cli::mapreduce::{Each, Emitter, Error, Job, Mapper, Record, Text, TextLines};

#[derive(Clone)]
struct Lines;

impl Mapper for Lines {
    type Input = TextLines;
    type Key = Text;
    type Value = ();

    fn map(
        &mut self,
        record: &Record<'_, TextLines>,
        out: &mut Emitter<'_, Text, ()>,
    ) -> Result<(), Error> {
        while record.data.starts_with("endless") {
            std::thread::park();
        }
        out.emit(record.data, ())
    }
}

fn lines(_: &[String]) -> Result<Job, Error> {
    Ok(Job::of(Lines, Each::default()).into())
}

plumeria_cli::main! { "lines" => lines }
