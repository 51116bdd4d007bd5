//! Runs streaming command lines in a temporary directory and collects their output.

use std::path::PathBuf;

use mapreduce::{
    JobRegistry, JobSpec, ShippedFile, Submission, Summary, Watch, run_local, streaming_options,
};
use world::World;

/// Input, output and scratch space of one test.
pub(crate) struct Sandbox {
    pub(crate) dir: tempfile::TempDir,
}

/// The result of a successful job.
pub(crate) struct JobResult {
    pub(crate) summary: Summary,
    /// The contents of the parts, in their order.
    pub(crate) parts: Vec<String>,
}

impl JobResult {
    pub(crate) fn framework(&self, name: &str) -> u64 {
        self.summary.counters.framework(name)
    }

    /// All parts concatenated, without the tab after keys that have no value.
    pub(crate) fn all(&self) -> String {
        self.parts.concat().replace("\t\n", "\n")
    }
}

impl Sandbox {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    /// A sandbox with one input file.
    pub(crate) fn with(text: impl AsRef<[u8]>) -> Self {
        let sandbox = Self::new();
        sandbox.put("in/a.txt", text);
        sandbox
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    pub(crate) fn put(&self, name: &str, text: impl AsRef<[u8]>) {
        std::fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        std::fs::write(self.path(name), text).unwrap();
    }

    /// Writes an executable script and returns its path.
    pub(crate) fn script(&self, name: &str, text: &str) -> String {
        use std::os::unix::fs::PermissionsExt as _;
        self.put(name, text);
        std::fs::set_permissions(self.path(name), std::fs::Permissions::from_mode(0o755)).unwrap();
        self.text(name)
    }

    /// Runs `-input in -output out` with more options; `@` stands for the scratch directory.
    pub(crate) fn run(&self, options: &[&str]) -> Result<JobResult, String> {
        let mut all = vec!["-input", "@/in", "-output", "@/out"];
        all.extend_from_slice(options);
        self.run_only(&all)
    }

    /// Like `run`, publishing the job's status through `watch`.
    pub(crate) fn run_watched(&self, options: &[&str], watch: &Watch) -> Result<JobResult, String> {
        let mut all = vec!["-input", "@/in", "-output", "@/out"];
        all.extend_from_slice(options);
        self.run_with(self.spec(&all)?, watch)
    }

    /// Like `run`, without the default input and output options.
    pub(crate) fn run_only(&self, options: &[&str]) -> Result<JobResult, String> {
        self.run_spec(self.spec(options)?)
    }

    /// Parses a command line into a job spec.
    fn spec(&self, options: &[&str]) -> Result<JobSpec, String> {
        let arguments: Vec<_> =
            options.iter().map(|text| text.replace('@', &self.text(""))).collect();
        let arguments: Vec<_> = arguments.iter().map(|text| text.replace("//", "/")).collect();
        let options =
            streaming_options(&arguments, &|_| false).map_err(|error| error.to_string())?;
        let give = |give: &mapreduce::FileToShip| ShippedFile {
            path: give.path.clone(),
            name: give.name.clone(),
            archive: give.archive,
        };
        let files = options.give.iter().map(give).collect();
        let (inputs, output) = (options.spec.inputs.clone(), options.spec.output.clone());
        Ok(options.into_spec(inputs, output, files))
    }

    /// Runs a job from its spec.
    pub(crate) fn run_spec(&self, spec: JobSpec) -> Result<JobResult, String> {
        self.run_with(spec, &Watch::default())
    }

    fn run_with(&self, spec: JobSpec, watch: &Watch) -> Result<JobResult, String> {
        // On a slow machine, a backup attempt would change the counts of runs and failures.
        let spec = JobSpec { backups: (false, false), ..spec };
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let done = runtime.block_on(async {
            let submission =
                Submission { spec, uploads: Vec::new(), programs: JobRegistry::builtin() };
            run_local(&World::real(), (&self.path("scratch"), 2), submission, watch).await
        });
        let summary = done.map_err(|error| error.to_string())?;
        Ok(JobResult { summary, parts: self.parts("out") })
    }

    /// Runs a job that must succeed.
    pub(crate) fn ok(&self, options: &[&str]) -> JobResult {
        self.run(options).unwrap()
    }

    /// Runs a job that must fail, and returns the error message.
    pub(crate) fn error_of(&self, options: &[&str]) -> String {
        match self.run(options) {
            Ok(result) => panic!("{options:?} succeeded with {:?}", result.parts),
            Err(error) => error,
        }
    }

    pub(crate) fn names(&self, dir: &str) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(self.path(dir)) else { return Vec::new() };
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn parts(&self, dir: &str) -> Vec<String> {
        let names = self.names(dir);
        let parts = names.iter().filter(|name| name.starts_with("part-") && !name.ends_with(".gz"));
        parts.map(|name| std::fs::read_to_string(self.path(dir).join(name)).unwrap()).collect()
    }
}

/// The lines of a text, sorted.
pub(crate) fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines
}
