//! A job binary for tests. Its mapper hangs on lines that start with `endless`, as a faulty library
//! might, and emits all other lines.
//!
//! ```text
//! endless run --local --task-timeout 1s --skip 3 LINES OUT
//! ```

use plumeria_cli::mapreduce::{
    Emitter, Error, IdentityReducer, Job, Mapper, Record, Text, TextLines,
};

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
    Ok(Job::builder(Lines, IdentityReducer::default()).into())
}

plumeria_cli::main! { "lines" => lines }
