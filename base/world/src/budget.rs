//! The allowance of one process for optional traffic: hedged reads, probes and second routes.
//!
//! Such traffic helps when one server or path is slow, and does harm when all are. So useful bytes pay
//! for it, and a trickle keeps it possible in a process that gets nothing done.

use std::time::Duration;

use parking_lot::Mutex;

use crate::{Time, World};

/// This many useful bytes pay for one optional byte.
const USEFUL_BYTES_PER_BYTE: i64 = 32;
/// A smaller request counts as this many bytes, because its server has work too.
const MIN_REQUEST_BYTES: i64 = 64 << 10;
/// The bytes per second that time adds.
const TRICKLE: i64 = 16 << 10;
/// The most that useful bytes can save up.
const MAX_BALANCE: i64 = 2 << 20;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// A token bucket that counts bytes.
pub struct Budget(Mutex<Account>);

struct Account {
    /// Negative after a [`Budget::charge`] that exceeded it.
    balance: i64,
    /// Up to when the trickle was added.
    refilled: Time,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new()
    }
}

fn price(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX).clamp(MIN_REQUEST_BYTES, i64::from(u32::MAX))
}

impl Budget {
    /// The balance at the start, and the most that the trickle saves up.
    pub const RESERVE: u64 = 512 << 10;

    const fn new() -> Self {
        Self(Mutex::new(Account { balance: Self::RESERVE as i64, refilled: Time::ZERO }))
    }

    /// The budget of the process that `world` stands for.
    #[must_use]
    pub fn of(world: &World) -> &Self {
        static OF_OTHER_NETWORKS: Budget = Budget::new();
        world.net.budget().unwrap_or(&OF_OTHER_NETWORKS)
    }

    /// Records a useful request that has moved `bytes`.
    pub fn earn(&self, bytes: u64) {
        self.0.lock().add(price(bytes) / USEFUL_BYTES_PER_BYTE);
    }

    /// Pays for a request of `bytes`, if the balance covers it.
    pub fn try_spend(&self, now: Time, bytes: u64) -> bool {
        let mut account = self.0.lock();
        account.refill(now);
        let is_covered = account.balance >= price(bytes);
        account.balance -= if is_covered { price(bytes) } else { 0 };
        is_covered
    }

    /// Pays for `bytes` that were sent anyway. Only this causes a debt, so work that waits for
    /// [`Self::time_in_debt`] goes before all that calls [`Self::try_spend`].
    pub fn charge(&self, now: Time, bytes: u64) {
        let mut account = self.0.lock();
        account.refill(now);
        account.balance = account.balance.saturating_sub_unsigned(bytes);
    }

    /// How long the trickle needs to pay the debt.
    pub fn time_in_debt(&self, now: Time) -> Duration {
        let mut account = self.0.lock();
        account.refill(now);
        Duration::from_secs(account.balance.min(0).unsigned_abs()) / TRICKLE as u32
    }
}

impl Account {
    fn add(&mut self, bytes: i64) {
        self.balance = (self.balance + bytes).min(MAX_BALANCE);
    }

    fn refill(&mut self, now: Time) {
        let nanos = i64::try_from(now.since(self.refilled).as_nanos()).unwrap_or(i64::MAX);
        let bytes = nanos / (NANOS_PER_SECOND / TRICKLE);
        if bytes > 0 {
            self.refilled = now;
            self.add(bytes.min(Budget::RESERVE as i64 - self.balance).max(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn spend_all(budget: &Budget, now: Time) -> u64 {
        let count = (0..).take_while(|_| budget.try_spend(now, 1)).count();
        count as u64 * MIN_REQUEST_BYTES as u64
    }

    #[test]
    fn useful_bytes_pay_for_a_fixed_share() {
        let budget = Budget::default();
        let spent = (0..320).map(|_| {
            budget.earn(MIB);
            spend_all(&budget, at(0))
        });
        assert_eq!(spent.sum::<u64>(), Budget::RESERVE + 10 * MIB);
        (0..320).for_each(|_| budget.earn(MIB));
        assert_eq!(spend_all(&budget, at(0)), MAX_BALANCE as u64);
    }

    #[test]
    fn time_pays_a_debt_and_restores_only_the_reserve() {
        let budget = Budget::default();
        budget.charge(at(0), Budget::RESERVE + 10 * TRICKLE as u64);
        assert_eq!(budget.time_in_debt(at(4)).as_secs_f64().round(), 6.0);
        assert!(!budget.try_spend(at(10), 1));
        assert_eq!(spend_all(&budget, at(1000)), Budget::RESERVE);
    }
}
