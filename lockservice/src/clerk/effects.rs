//! Executes the effects of the clerk's state machine.

use std::sync::{Arc, atomic::Ordering};

use world::background;

use super::{
    Delivery, Shared,
    machine::{Completion, Effect},
    tasks,
};
use crate::protocol::{error::Error, message::Ticket};

impl Shared {
    /// Executes effects. The caller must not hold the `state` lock.
    pub(super) fn run(self: &Arc<Self>, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Answer(ticket, completion) => self.deliver(ticket, completion),
                Effect::Send => self.wake_senders(),
                Effect::Shards(shards) => self.open_links(shards),
                Effect::Changed => self.changed.notify_waiters(),
                Effect::Revoke(id, span, keep) => {
                    let task = tasks::revoke(Arc::clone(self), id, span, keep);
                    self.world.spawn("lock-revoke", task);
                }
                Effect::Recover(dead, held) => {
                    if self.state.lock().recovering.insert(dead) {
                        let task = tasks::recover(Arc::clone(self), dead, held);
                        background::spawn(&self.world, "session recovery", task);
                    }
                }
                Effect::Claimed(ticket, claimed) => {
                    let sender = self.state.lock().advisory_waiters.remove(&ticket);
                    if let Some(sender) = sender {
                        // The caller may have gone.
                        let _ = sender.send(claimed);
                    }
                }
                Effect::Renew => self.renew.notify_one(),
                Effect::Stale(shard) => self.reopen_stream(shard),
                Effect::Over(error) => self.on_session_end(&error),
            }
        }
    }

    fn deliver(self: &Arc<Self>, ticket: Ticket, completion: Completion) {
        let delivery = match completion {
            Completion::Granted(pin, held) => Delivery::Granted(self.pinned(pin, held)),
            Completion::Refused => Delivery::Refused,
            Completion::Full => Delivery::Full,
            Completion::Hinted => Delivery::Hinted,
            Completion::Over(error) => Delivery::Over(error),
        };
        let sender = self.state.lock().acquire_waiters.remove(&ticket);
        if let Some(sender) = sender {
            // If the caller has gone, this drops the pin.
            let _ = sender.send(delivery);
        }
    }

    fn on_session_end(&self, error: &Error) {
        self.valid_until.store(0, Ordering::Release);
        self.renew.notify_one();
        for link in self.links.lock().iter() {
            link.send.notify_one();
            link.relisten.notify_one();
        }
        let holder = self.attachment.release();
        if *error == Error::Expired {
            tracing::error!(session = self.session.0, "the lease is lost");
            if let Some(holder) = holder {
                holder.expired();
            }
        }
    }
}
