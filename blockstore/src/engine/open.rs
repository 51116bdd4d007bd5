//! Opens an engine: checks its directory, recovers its journal, and starts its committer.

use std::{path::Path, sync::Arc};

use metrics::Histogram;
use parking_lot::{Mutex, RwLock};
use world::{World, watch};

#[cfg(feature = "engine")]
use super::rocks;
use super::{
    CommitterMode, Engine, EngineConfig, EngineCore, Index, State,
    ballast::Ballast,
    checkpoint::Checkpointer,
    chunk_rows, commit,
    config::EngineOptions,
    digests, dir,
    files::{self, Files},
    index,
    journal::Journal,
    marks::{Log, Mark, Marks},
    pace,
    probe::unusable,
    queue::Queue,
    space,
};
use crate::{
    bug::Bug,
    store::{StoreError, overlay::Layer},
};

impl Engine {
    /// Opens or creates the data directory, and starts the committer. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Unusable`], with the remedy.
    #[cfg(feature = "engine")]
    pub fn open(
        world: &World,
        config: EngineConfig,
        options: &EngineOptions,
    ) -> Result<Self, StoreError> {
        let dir = config.dir.clone();
        let rocks = |path: &Path| {
            let disk_bytes = world.disk.space(&dir).map_or(0, |space| space.total);
            let cache =
                options.index_cache.unwrap_or_else(|| rocks::default_cache_bytes(disk_bytes));
            Ok(Arc::new(rocks::Rocks::open(&world.disk, path, cache)?) as Arc<dyn Index>)
        };
        Self::with_options(world, config, options, rocks, CommitterMode::Thread)
    }

    /// Like `open`, with the index that `open_index` opens or creates at the given path.
    ///
    /// # Errors
    /// [`StoreError::Unusable`], with the remedy.
    pub fn with_index(
        world: &World,
        config: EngineConfig,
        open_index: impl FnOnce(&Path) -> Result<Arc<dyn Index>, StoreError>,
        mode: CommitterMode,
    ) -> Result<Self, StoreError> {
        Self::with_options(world, config, &EngineOptions::default(), open_index, mode)
    }

    /// As [`Self::with_index`].
    pub fn with_options(
        world: &World,
        config: EngineConfig,
        options: &EngineOptions,
        open_index: impl FnOnce(&Path) -> Result<Arc<dyn Index>, StoreError>,
        mode: CommitterMode,
    ) -> Result<Self, StoreError> {
        let world = &world.with_private_files();
        let mut dir = dir::Dir::open(world, &config, options.fast_half.as_deref())?;
        let index_dir = dir.index_dir().to_owned();
        let index = open_index(&index_dir.join("index"))?;
        // RocksDB creates its directory with the default mode.
        dir::make_private(world, &index_dir)?;
        if let Some(half) = dir.fast_half() {
            files::create_metadata_dir(world, half).map_err(|error| unusable(half, &error))?;
        }
        let files = Files::open(world, &config.dir.join("extents"), dir.fast_half())
            .map_err(|error| unusable(&config.dir, &error))?;
        digests::upgrade(&*index)?;
        let mut slots = index::slots(&*index)?;
        if files.lacks_any(slots.used_units()) {
            let fast_half = dir.fast_half();
            tracing::warn!(dir = ?config.dir, ?fast_half, "an extent file is gone; a scrub repairs its blocks");
            dir.require_scrub(world)?;
        }
        if dir.can_punch {
            slots.restore_spare(&files);
        } else {
            slots.assume_no_holes();
        }
        let generation = index::generation(&*index)?;
        let (journal, recovered) = Journal::open(world, &index_dir, generation, dir.was_clean)
            .map_err(|error| unusable(&index_dir, &error))?;
        let end = Mark { generation: journal.generation().number, record: journal.records() };
        let reached = [(Log::Journal, end), (Log::Index, Mark::start_of(generation.number))];
        let marks = Marks::open(world, &mut dir, config.server, reached)?;
        let older = Arc::new(recovered.older);
        let newer = Arc::new(recovered.newer);
        for half in dir.fast_half().into_iter().chain([&*config.dir]) {
            world.disk.sync_dir(half).map_err(|error| unusable(half, &error))?;
        }
        dir.clear_clean_marker(world)?;
        let state = State {
            current: Layer::default(),
            committing: Arc::default(),
            journaled: newer,
            checkpointing: Arc::clone(&older),
            checkpoint: None,
            slot_epoch: 0,
            commits: 0,
            stopped: None,
            failed: false,
            slots: slots.counts(),
        };
        let core = Arc::new(EngineCore {
            world: world.clone(),
            sharers: space::join_sharers(world, &config, &config.dir),
            fast_sharers: dir
                .fast_half()
                .and_then(|half| space::join_sharers(world, &config, half)),
            ballast: Ballast::new(&index_dir),
            chunk_rows: chunk_rows::ChunkRows::load(&*index)?,
            config,
            dir,
            index,
            files,
            metadata: options.metadata,
            marks,
            slots: Mutex::new(slots),
            gate: RwLock::new(()),
            state: Mutex::new(state),
            queue: Queue::default(),
            dirty: watch::channel(0).0,
            journal_syncs: Histogram::default(),
            contended_until: Mutex::default(),
            pace: pace::Pace::default(),
            extent_syncs: Histogram::default(),
        });
        let mut checkpointer = Checkpointer::new(Arc::clone(&core));
        // Checkpoint even an empty generation: recovery reads only the generation in the index and
        // the next one.
        if journal.generation() != generation
            && !(older.is_empty() && Bug::EmptyGenerationStays.is_enabled())
        {
            checkpointer.schedule(older, journal.generation(), Vec::new());
        }
        let committer = commit::Committer::new(Arc::clone(&core), checkpointer, journal);
        let stepped = match mode {
            CommitterMode::Thread => {
                world.tasks.thread("block-commit", Box::new(move || committer.run()));
                None
            }
            CommitterMode::Stepped => Some(Arc::new(Mutex::new(committer))),
        };
        Ok(Self { core, stepped })
    }
}
