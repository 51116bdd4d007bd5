//! Builds a [`Job`] from typed functions, adapts the functions to the byte interface, and registers
//! jobs by name in a [`JobRegistry`].

use std::{collections::BTreeMap, marker::PhantomData, sync::Arc};

use super::{
    datum::{Datum, Key},
    format::{InputFormat as _, OutputFormat},
    functions::{Combiner, Emitter, Mapper, Partitioner, Record, Reducer, Scratch, Values},
    raw::{NextValue, RawMapper, RawOutput, RawRecord, RawReducer},
};
use crate::{
    data::{
        input::{record::RecordFormat, text::TextNeeds},
        shuffle::count_table::overflow,
        shuffle::order::{self, Partition},
    },
    error::Error,
};

type MapperFactory = Arc<dyn Fn(bool) -> Box<dyn RawMapper> + Send + Sync>;
type ReducerFactory = Arc<dyn Fn() -> Box<dyn RawReducer> + Send + Sync>;

/// How map output is combined before the shuffle.
#[derive(Clone)]
pub(crate) enum Combine {
    /// No combiner.
    No,
    /// Sums `u64` values in a hash table instead of sorting the records.
    Sum(ReducerFactory),
    /// Runs a user-defined combiner.
    With(ReducerFactory),
}

/// A native job: its functions and formats.
#[derive(Clone)]
pub struct Job {
    /// Creates a mapper. The argument is true if the mapper writes the job's final output.
    pub(crate) mapper: MapperFactory,
    pub(crate) reducer: ReducerFactory,
    pub(crate) combine: Combine,
    pub(crate) partition: Arc<dyn Partition>,
    /// Partition by key range, so that the concatenated output parts are sorted.
    pub(crate) total_order: bool,
    pub(crate) format: OutputFormat,
    pub(crate) rule: Option<RecordFormat>,
    pub(crate) needs: TextNeeds,
}

/// Configures a job whose intermediate keys are `K` and values are `V`. Convert the builder into a
/// [`Job`] with `into`.
pub struct JobBuilder<K, V> {
    job: Job,
    types: PhantomData<fn() -> (K, V)>,
}

impl Job {
    /// Starts building a job. Each attempt uses a clone of `mapper` or `reducer`.
    pub fn builder<M, R>(mapper: M, reducer: R) -> JobBuilder<M::Key, M::Value>
    where
        M: Mapper + Clone + Sync + 'static,
        R: Reducer<Key = M::Key, Value = M::Value> + Clone + Sync + 'static,
    {
        let make_mapper = move |as_text| -> Box<dyn RawMapper> {
            let (function, scratch) = (mapper.clone(), Scratch::default());
            Box::new(Adapter { function, scratch, as_text })
        };
        let job = Self {
            mapper: Arc::new(make_mapper),
            reducer: reducer_factory(reducer, true),
            combine: Combine::No,
            partition: Arc::new(order::Partitioner::Hash),
            total_order: false,
            format: OutputFormat::LINES,
            rule: M::Input::rule(),
            needs: TextNeeds::Bytes,
        };
        JobBuilder { job, types: PhantomData }
    }

    /// The record format that the job requires, or `None` if the submitter chooses it.
    #[must_use]
    pub fn record_format(&self) -> Option<RecordFormat> {
        self.rule.clone()
    }
}

impl<K: Key, V: Datum> JobBuilder<K, V> {
    /// Sets the combiner.
    #[must_use]
    pub fn combine<C>(mut self, combiner: C) -> Self
    where
        C: Combiner<Key = K, Value = V> + Clone + Sync + 'static,
    {
        self.job.combine = Combine::With(reducer_factory(combiner, false));
        self
    }

    /// Replaces the default hash partitioner.
    #[must_use]
    pub fn partition(mut self, partitioner: impl Partitioner<K> + 'static) -> Self {
        self.job.partition = Arc::new(PartitionerAdapter { partitioner, kind: PhantomData });
        self
    }

    /// Makes the concatenated output parts sorted by key. The key ranges are chosen from a sample
    /// of the input.
    #[must_use]
    pub fn total_order(mut self) -> Self {
        self.job.total_order = true;
        self
    }

    /// Sets what the mapper needs of its lines, unless the input is raw.
    pub(crate) fn needs(mut self, needs: TextNeeds) -> Self {
        self.job.needs = needs;
        self
    }

    /// Sets the output format. The default is [`OutputFormat::LINES`].
    #[must_use]
    pub fn output(mut self, format: OutputFormat) -> Self {
        self.job.format = format;
        self
    }
}

impl<K: Key> JobBuilder<K, u64> {
    /// Sets a combiner that sums the values of each key.
    #[must_use]
    pub fn sum(mut self) -> Self {
        self.job.combine = Combine::Sum(reducer_factory(SumReducer::<K>::default(), false));
        self
    }
}

impl<K, V> From<JobBuilder<K, V>> for Job {
    fn from(definition: JobBuilder<K, V>) -> Self {
        definition.job
    }
}

/// Declares reducers that have type parameters but no state.
macro_rules! stateless {
    ($($(#[$doc:meta])* $name:ident<$($kind:ident),+>;)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name<$($kind),+>(PhantomData<fn() -> ($($kind,)+)>);

        impl<$($kind),+> Default for $name<$($kind),+> {
            fn default() -> Self {
                Self(PhantomData)
            }
        }
    )+};
}

stateless! {
    /// Emits the sum of each key's values.
    SumReducer<K>;
    /// Emits every record unchanged, in key order.
    IdentityReducer<K, V>;
}

impl<K: Key> Reducer for SumReducer<K> {
    type Key = K;
    type Value = u64;
    type OutKey = K;
    type OutValue = u64;

    fn reduce(
        &mut self,
        key: K::Ref<'_>,
        values: &mut Values<'_, u64>,
        out: &mut Emitter<'_, K, u64>,
    ) -> Result<(), Error> {
        let mut sum = 0_u64;
        while let Some(value) = values.next()? {
            sum = sum.checked_add(value).ok_or_else(overflow)?;
        }
        out.emit(key, sum)
    }
}

impl<K: Key, V: Datum> Reducer for IdentityReducer<K, V> {
    type Key = K;
    type Value = V;
    type OutKey = K;
    type OutValue = V;

    fn reduce(
        &mut self,
        key: K::Ref<'_>,
        values: &mut Values<'_, V>,
        out: &mut Emitter<'_, K, V>,
    ) -> Result<(), Error> {
        while let Some(value) = values.next()? {
            out.emit(key, value)?;
        }
        Ok(())
    }
}

/// Adapts a typed mapper or reducer to the byte interface.
struct Adapter<F> {
    function: F,
    scratch: Scratch,
    /// Emit text for the job's output instead of the binary encoding.
    as_text: bool,
}

fn reducer_factory<R>(reducer: R, as_text: bool) -> ReducerFactory
where
    R: Reducer + Clone + Sync + 'static,
{
    Arc::new(move || {
        Box::new(Adapter { function: reducer.clone(), scratch: Scratch::default(), as_text })
    })
}

impl<M: Mapper> RawMapper for Adapter<M> {
    fn map(&mut self, record: &RawRecord<'_>, out: &mut dyn RawOutput) -> Result<(), Error> {
        let data = M::Input::read(record.bytes)?;
        let RawRecord { path, named_from, offset, .. } = *record;
        let record = Record { path, offset, data, named_from };
        self.function.map(&record, &mut Emitter::new(out, &mut self.scratch, self.as_text))
    }

    fn finish(&mut self, out: &mut dyn RawOutput) -> Result<(), Error> {
        self.function.finish(&mut Emitter::new(out, &mut self.scratch, self.as_text))
    }
}

impl<R: Reducer> RawReducer for Adapter<R> {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut dyn NextValue,
        out: &mut dyn RawOutput,
    ) -> Result<(), Error> {
        let out = &mut Emitter::new(out, &mut self.scratch, self.as_text);
        self.function.reduce(R::Key::read(key)?, &mut Values::new(values), out)
    }

    fn finish(&mut self, out: &mut dyn RawOutput) -> Result<(), Error> {
        self.function.finish(&mut Emitter::new(out, &mut self.scratch, self.as_text))
    }
}

/// Adapts a typed partitioner to the byte interface.
struct PartitionerAdapter<P, K> {
    partitioner: P,
    kind: PhantomData<fn() -> K>,
}

impl<K: Key, P: Partitioner<K>> Partition for PartitionerAdapter<P, K> {
    fn of(&self, key: &[u8], partitions: u32) -> Result<u32, Error> {
        let chosen = self.partitioner.partition(K::read(key)?, partitions);
        if chosen < partitions {
            return Ok(chosen);
        }
        Err(Error::Job(format!(
            "the partitioner chose partition {chosen}, but partition numbers must be below \
             {partitions}"
        )))
    }
}

/// Builds a job from its submitted arguments.
pub type JobFactory = Arc<dyn Fn(&[String]) -> Result<Job, Error> + Send + Sync>;

/// The native jobs that a worker can run, by name. Cheap to clone.
#[derive(Clone, Default)]
pub struct JobRegistry {
    jobs: Arc<BTreeMap<String, JobFactory>>,
}

impl std::fmt::Debug for JobRegistry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.jobs.keys()).finish()
    }
}

impl JobRegistry {
    /// Returns a copy of the registry with the job `name` added.
    #[must_use]
    pub fn with(
        &self,
        name: &str,
        factory: impl Fn(&[String]) -> Result<Job, Error> + Send + Sync + 'static,
    ) -> Self {
        let mut jobs = self.jobs.as_ref().clone();
        jobs.insert(name.to_owned(), Arc::new(factory));
        Self { jobs: Arc::new(jobs) }
    }

    /// The names of the registered jobs.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.jobs.keys().map(String::as_str)
    }

    /// Builds the job `name` from `arguments`.
    ///
    /// # Errors
    /// [`Error::NoProgram`] if the job is not registered, or the factory's error for invalid
    /// arguments.
    pub fn build(&self, name: &str, arguments: &[String]) -> Result<Job, Error> {
        let known = || self.names().collect::<Vec<_>>().join(", ");
        let factory = self.jobs.get(name);
        let factory =
            factory.ok_or_else(|| Error::NoProgram { name: name.to_owned(), known: known() })?;
        factory(arguments)
    }
}
