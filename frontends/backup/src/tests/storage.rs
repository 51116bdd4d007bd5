//! Storage in memory. Each client can be cut off, stalled or run out of space.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::testing::{Backend, MemoryStorage, Object};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Mode {
    #[default]
    Working,
    /// Requests fail without an effect.
    Broken,
    /// Requests wait, and take effect when the mode changes.
    Stalled,
    /// The next write succeeds without an effect.
    LosesWrite,
}

#[derive(Clone, Default)]
pub(super) struct Storage {
    pub(super) objects: Arc<MemoryStorage>,
    pub(super) mode: watch::Sender<Mode>,
    /// The mode that begins after this many more requests.
    fault: Arc<Mutex<Option<(usize, Mode)>>>,
    /// Limit on the size of all objects.
    pub(super) capacity: Arc<Mutex<Option<u64>>>,
    pub(super) requests: Arc<Mutex<usize>>,
}

impl Storage {
    /// A client of the same objects, without faults.
    pub(super) fn client(&self) -> Arc<Self> {
        Arc::new(Self { objects: self.objects.clone(), ..Self::default() })
    }

    pub(super) fn after(&self, requests: usize, mode: Mode) {
        *self.fault.lock() = Some((requests, mode));
    }

    pub(super) fn names(&self, folder: &str) -> Vec<String> {
        self.objects.lock().keys().filter(|name| name.starts_with(folder)).cloned().collect()
    }

    pub(super) fn size(&self) -> u64 {
        self.objects.lock().values().map(|bytes| bytes.len() as u64).sum()
    }

    /// Does what a command does that takes all holders for dead.
    pub(super) fn expire_locks(&self) {
        self.objects.lock().retain(|name, _| !name.starts_with("locks/"));
    }

    async fn admit(&self) -> Result<(), String> {
        *self.requests.lock() += 1;
        let begun = self.fault.lock().take_if(|(left, _)| {
            *left = left.wrapping_sub(1);
            *left == usize::MAX
        });
        if let Some((_, mode)) = begun {
            self.mode.send_replace(mode);
        }
        let mode = *self.mode.subscribe().wait_for(|mode| *mode != Mode::Stalled).await.unwrap();
        if mode == Mode::Broken { Err("cut off".to_owned()) } else { Ok(()) }
    }
}

#[async_trait]
impl Backend for Storage {
    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        self.admit().await?;
        if *self.mode.borrow() == Mode::LosesWrite {
            self.mode.send_replace(Mode::Working);
            return Ok(());
        }
        let capacity = self.capacity.lock().unwrap_or(u64::MAX);
        if !bytes.is_empty() && self.size() + bytes.len() as u64 > capacity {
            return Err("full".to_owned());
        }
        self.objects.put(name, bytes).await
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, String> {
        self.admit().await?;
        self.objects.get(name, range).await
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        self.admit().await?;
        self.objects.delete(name).await
    }

    fn list(&self, folder: &'static str) -> BoxStream<'static, Result<Object, String>> {
        let storage = self.clone();
        let list = async move { storage.admit().await.map(|()| storage.objects.list(folder)) };
        stream::once(list).try_flatten().boxed()
    }
}
