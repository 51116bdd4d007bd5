//! The references through which a spawned task uses an owner.
//!
//! An owner may wait for any other, so a task keeps the whole file system alive while it works. It
//! holds only a [`WeakOwner`] while it idles.

use std::{
    ops::Deref,
    sync::{Arc, Weak},
};

use crate::context::Context;

/// A reference to an owner that does not keep the file system alive.
pub(crate) struct WeakOwner<T> {
    owner: Weak<T>,
    root: Weak<dyn Send + Sync>,
}

/// A reference to an owner that keeps the whole file system alive.
pub(crate) struct OwnerRef<T> {
    owner: Arc<T>,
    _root: Arc<dyn Send + Sync>,
}

impl Context {
    /// Creates an owner that spawns tasks. `build` gets the owner's reference to itself.
    pub(crate) fn new_owner<T>(&self, build: impl FnOnce(WeakOwner<T>) -> T) -> Arc<T> {
        Arc::new_cyclic(|owner| {
            build(WeakOwner { owner: Weak::clone(owner), root: Weak::clone(&self.root) })
        })
    }
}

impl<T> WeakOwner<T> {
    /// Returns `None` if the file system was dropped.
    pub(crate) fn upgrade(&self) -> Option<OwnerRef<T>> {
        Some(OwnerRef { _root: self.root.upgrade()?, owner: self.owner.upgrade()? })
    }
}

impl<T> Clone for WeakOwner<T> {
    fn clone(&self) -> Self {
        Self { owner: Weak::clone(&self.owner), root: Weak::clone(&self.root) }
    }
}

impl<T> Deref for OwnerRef<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.owner
    }
}
