//! The future that [`compile_once`](crate::compile_once) returns.

use std::{
    mem::ManuallyDrop,
    pin::Pin,
    task::{Context, Poll},
};

/// A boxed future whose code is generated in the crate that creates it.
///
/// A `dyn Future` would do the same, but needs one named lifetime, and a decision about `Send`.
pub struct Compiled<F: Future> {
    /// `None` only after the drop. `ManuallyDrop` keeps the destructor's code out of other crates.
    future: ManuallyDrop<Option<Pin<Box<F>>>>,
    poll: fn(Pin<&mut F>, &mut Context<'_>) -> Poll<F::Output>,
    drop: fn(Pin<Box<F>>),
}

impl<F: Future> Compiled<F> {
    /// Boxes `future`. The caller must be neither generic, nor async, nor inlined.
    pub fn new(future: F) -> Self {
        Self { future: ManuallyDrop::new(Some(Box::pin(future))), poll: F::poll, drop }
    }
}

impl<F: Future> Future for Compiled<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, poll, .. } = self.get_mut();
        poll(future.as_mut().expect("only the drop takes the future").as_mut(), context)
    }
}

impl<F: Future> Drop for Compiled<F> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take() {
            (self.drop)(future);
        }
    }
}
