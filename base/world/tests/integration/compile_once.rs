//! A function behaves the same with `compile_once`, but its state leaves the caller's future.

use std::{future::pending, hint::black_box, rc::Rc};

use futures_util::FutureExt as _;
use world::compile_once;

struct Text(String);

impl Text {
    #[compile_once]
    async fn append(&mut self, (first, second): (&str, &str)) -> &str {
        self.0.extend([first, second]);
        &self.0
    }
}

#[compile_once]
async fn hold(_: Rc<()>) {
    let state = [0_u8; 4096];
    pending::<()>().await;
    black_box(&state);
}

#[test]
fn method_borrows_and_stays_send() {
    let mut text = Text("a".to_owned());
    assert_eq!(text.append(("b", "c")).boxed().now_or_never(), Some("abc"));
}

#[test]
fn arguments_live_until_the_future_is_cancelled() {
    let guard = Rc::new(());
    let mut future = Box::pin(hold(Rc::clone(&guard)));
    assert_eq!(future.as_mut().now_or_never(), None);
    assert_eq!(Rc::strong_count(&guard), 2);
    drop(future);
    assert_eq!(Rc::strong_count(&guard), 1);
}

#[test]
fn state_is_not_part_of_the_callers_future() {
    assert!(size_of_val(&hold(Rc::new(()))) < 100);
}
