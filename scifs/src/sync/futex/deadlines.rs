//! The deadlines of pending requests, ordered by expiry for the timer thread.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::ids::Token;

#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    by_expiry: BTreeSet<(Instant, Token)>,
}

impl Deadlines {
    /// Adds a deadline and returns whether it is now the earliest.
    pub(super) fn insert(&mut self, at: Instant, token: Token) -> bool {
        self.by_expiry.insert((at, token));
        self.by_expiry.first() == Some(&(at, token))
    }

    pub(super) fn remove(&mut self, at: Instant, token: Token) {
        self.by_expiry.remove(&(at, token));
    }

    /// Removes and returns an expired request. Otherwise returns the time until the next deadline, if any.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Result<Token, Option<Duration>> {
        match self.by_expiry.first().copied() {
            Some((at, token)) if at <= now => {
                self.by_expiry.pop_first();
                Ok(token)
            }
            Some((at, _)) => Err(Some(at - now)),
            None => Err(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_expire_in_order_unless_removed() {
        let (mut deadlines, now) = (Deadlines::default(), Instant::now());
        let after = |ms| now + Duration::from_millis(ms);
        assert!(deadlines.insert(after(20), Token(1)));
        assert!(deadlines.insert(after(10), Token(2)));
        assert!(!deadlines.insert(after(15), Token(3)));
        assert_eq!(deadlines.pop_expired(now), Err(Some(Duration::from_millis(10))));
        deadlines.remove(after(15), Token(3));
        assert_eq!(deadlines.pop_expired(after(30)), Ok(Token(2)));
        assert_eq!(deadlines.pop_expired(after(30)), Ok(Token(1)));
        assert_eq!(deadlines.pop_expired(after(30)), Err(None));
    }
}
