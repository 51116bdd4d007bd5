//! Deprecated aliases for the names that earlier releases exported.

use std::{path::Path, sync::Arc};

use world::World;

use crate::{
    Cluster, Error, Job, JobBuilder, JobRegistry, JobSpec, Mapper, Options, RecordFormat, Reducer,
    ShippedFile, Skip, Summary, Watch, Worker,
};

// A type alias cannot replace a trait, construct a tuple struct or import enum variants.
#[doc(hidden)]
pub use crate::{Election as Ballots, RecordFormat as Rule, WorkerAddress as Place};

#[doc(hidden)]
#[deprecated(note = "renamed to `SumReducer`")]
pub type Total<K> = crate::SumReducer<K>;

#[doc(hidden)]
#[deprecated(note = "renamed to `IdentityReducer`")]
pub type Each<K, V> = crate::IdentityReducer<K, V>;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobFactory`")]
pub type Make = crate::JobFactory;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobBuilder`")]
pub type Definition<K, V> = JobBuilder<K, V>;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobRegistry`")]
pub type Programs = JobRegistry;

#[doc(hidden)]
#[deprecated(note = "renamed to `WorkerSet`")]
pub type Crew = crate::WorkerSet;

#[doc(hidden)]
#[deprecated(note = "renamed to `FileToShip`")]
pub type Give = crate::FileToShip;

#[doc(hidden)]
#[deprecated(note = "renamed to `ShippedFile`")]
pub type Shipped = ShippedFile;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobInfo`")]
pub type Known = crate::JobInfo;

#[doc(hidden)]
#[deprecated(note = "renamed to `DirEntry`")]
pub type Line = crate::DirEntry;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobStatus`")]
pub type View = crate::JobStatus;

#[doc(hidden)]
#[deprecated(note = "renamed to `StatusPage`")]
pub type Page = crate::StatusPage;

#[doc(hidden)]
#[deprecated(note = "renamed to `LostWorker`")]
pub type Lost = crate::LostWorker;

#[doc(hidden)]
#[deprecated(note = "renamed to `EXCLUDED_WORKER_REASON`")]
pub const SET_ASIDE: &str = crate::EXCLUDED_WORKER_REASON;

#[doc(hidden)]
#[deprecated(note = "renamed to `start_local_workers`")]
pub async fn crew(
    world: &World,
    cluster: &Cluster,
    workers: (&Path, u32),
    programs: JobRegistry,
) -> Result<Vec<Arc<Worker>>, Error> {
    crate::start_local_workers(world, cluster, workers, programs).await
}

#[doc(hidden)]
#[deprecated(note = "renamed to `check_local_workers`")]
pub fn end_of_crew(
    result: Result<Summary, Error>,
    workers: &[Arc<Worker>],
    watch: &Watch,
) -> Result<Summary, Error> {
    crate::check_local_workers(result, workers, watch)
}

impl Job {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `builder`")]
    pub fn of<M, R>(mapper: M, reducer: R) -> JobBuilder<M::Key, M::Value>
    where
        M: Mapper + Clone + Sync + 'static,
        R: Reducer<Key = M::Key, Value = M::Value> + Clone + Sync + 'static,
    {
        Self::builder(mapper, reducer)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `record_format`")]
    pub fn rule(&self) -> Option<RecordFormat> {
        self.record_format()
    }
}

impl JobRegistry {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `builtin`")]
    pub fn shipped() -> Self {
        Self::builtin()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `build`")]
    pub fn make(&self, name: &str, arguments: &[String]) -> Result<Job, Error> {
        self.build(name, arguments)
    }
}

impl Options {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `into_spec`")]
    pub fn with(self, inputs: Vec<String>, output: String, files: Vec<ShippedFile>) -> JobSpec {
        self.into_spec(inputs, output, files)
    }
}

impl Skip {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `describe`")]
    pub fn what(&self) -> String {
        self.describe()
    }
}

impl Worker {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `wait_for_crash`")]
    pub fn damaged(&self) -> impl Future<Output = ()> + Send + use<> {
        self.wait_for_crash()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `wait_for_hung_threads`")]
    pub fn clogged(&self) -> impl Future<Output = ()> + Send + use<> {
        self.wait_for_hung_threads()
    }
}
