//! Limits the extra requests that coordinators send: hedges and read repairs.

use crate::Micros;

/// A token bucket that refills with time, with [deposits](Budget::deposit), or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// Available tokens in millionths, the unit of `capacity` too.
    balance: u64,
    capacity: u64,
    tokens_per_second: u64,
    last_refill: Micros,
}

const UNITS_PER_TOKEN: u64 = 1_000_000;
const MAX_SMALL_BYTES: usize = 4 << 20;
const BYTES_PER_MICRO: u64 = 20;

impl Budget {
    /// A full bucket of `burst` tokens.
    pub fn new(tokens_per_second: u32, burst: u32) -> Self {
        let capacity = u64::from(burst) * UNITS_PER_TOKEN;
        let tokens_per_second = u64::from(tokens_per_second);
        Self { balance: capacity, capacity, tokens_per_second, last_refill: 0 }
    }

    /// Takes one token; false if there is none, then the caller skips the extra request.
    pub fn try_withdraw(&mut self, now: Micros) -> bool {
        let elapsed = now.saturating_sub(self.last_refill);
        self.last_refill = self.last_refill.max(now);
        // Tokens per second equal millionths of a token per microsecond.
        let refill = elapsed.saturating_mul(self.tokens_per_second);
        self.balance = self.balance.saturating_add(refill).min(self.capacity);
        let is_enough = self.balance >= UNITS_PER_TOKEN;
        if is_enough {
            self.balance -= UNITS_PER_TOKEN;
        }
        is_enough
    }

    /// Like [`Self::try_withdraw`], for a request that carries an object. A large one stops the
    /// budget for as long as it takes at 20 MB/s: the replica may lack it only because it is slow.
    pub(super) fn try_withdraw_for(&mut self, bytes: usize, now: Micros) -> bool {
        let is_enough = self.try_withdraw(now);
        if is_enough && bytes > MAX_SMALL_BYTES {
            self.balance = 0;
            self.last_refill = self.last_refill.saturating_add(bytes as u64 / BYTES_PER_MICRO);
        }
        is_enough
    }

    /// Adds thousandths of a token. A deposit of 50 per request allows one hedge in 20 requests.
    pub fn deposit(&mut self, thousandths: u32) {
        let amount = u64::from(thousandths) * (UNITS_PER_TOKEN / 1_000);
        self.balance = self.balance.saturating_add(amount).min(self.capacity);
    }
}

/// The budgets of one node, shared by all its coordinators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budgets {
    pub repair: Budget,
    pub hedge: Budget,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_allows_the_burst_and_then_the_rate() {
        let mut budget = Budget::new(10, 2);
        assert!(budget.try_withdraw(0) && budget.try_withdraw(0) && !budget.try_withdraw(0));
        assert!(!budget.try_withdraw(99_999));
        assert!(budget.try_withdraw(100_000) && !budget.try_withdraw(100_000));
        assert!(budget.try_withdraw(u64::MAX) && budget.try_withdraw(u64::MAX));
        assert!(!budget.try_withdraw(u64::MAX));
        assert!(!budget.try_withdraw(0), "a clock that went back refills nothing");
    }

    #[test]
    fn deposits_add_up_to_a_token() {
        let mut budget = Budget::new(0, 1);
        assert!(budget.try_withdraw(0));
        (0..19).for_each(|_| budget.deposit(50));
        assert!(!budget.try_withdraw(0));
        budget.deposit(50);
        assert!(budget.try_withdraw(0));
    }
}
