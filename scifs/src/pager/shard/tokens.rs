//! A generational slab that maps the engine's tokens to pending requests.
//!
//! A token holds the slot index in its low 32 bits and the slot's generation in its high 32 bits.

use crate::coherence::Token;

#[derive(Debug)]
pub(super) struct TokenSlab<T> {
    slots: Vec<(u32, Option<T>)>,
    free: Vec<u32>,
}

impl<T> Default for TokenSlab<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> TokenSlab<T> {
    pub(super) fn put(&mut self, value: T) -> Token {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push((0, None));
            (self.slots.len() - 1) as u32
        });
        let Some((generation, slot)) = self.slots.get_mut(index as usize) else { return Token(u64::MAX) };
        *slot = Some(value);
        token(*generation, index)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    pub(super) fn get(&self, token: Token) -> Option<&T> {
        let (generation, slot) = self.slots.get(token.0 as u32 as usize)?;
        slot.as_ref().filter(|_| u64::from(*generation) == token.0 >> 32)
    }

    pub(super) fn get_mut(&mut self, token: Token) -> Option<&mut T> {
        let (generation, slot) = self.slots.get_mut(token.0 as u32 as usize)?;
        slot.as_mut().filter(|_| u64::from(*generation) == token.0 >> 32)
    }

    pub(super) fn take(&mut self, token: Token) -> Option<T> {
        let index = token.0 as u32;
        let (generation, slot) = self.slots.get_mut(index as usize)?;
        let value = if u64::from(*generation) == token.0 >> 32 { slot.take() } else { None }?;
        *generation = generation.wrapping_add(1);
        self.free.push(index);
        Some(value)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Token, &T)> {
        let slots = self.slots.iter().zip(0..);
        slots.filter_map(|((generation, slot), index)| Some((token(*generation, index), slot.as_ref()?)))
    }

    /// Removes and returns all matching values.
    pub(super) fn extract(&mut self, matches: impl Fn(&T) -> bool) -> Vec<T> {
        let Self { slots, free } = self;
        let all = slots.iter_mut().enumerate().filter_map(|(index, (generation, slot))| {
            let value = slot.take_if(|value| matches(value))?;
            *generation = generation.wrapping_add(1);
            free.push(index as u32);
            Some(value)
        });
        all.collect()
    }
}

fn token(generation: u32, index: u32) -> Token {
    Token(u64::from(generation) << 32 | u64::from(index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_stays_invalid_after_its_slot_is_reused() {
        let mut tokens = TokenSlab::default();
        assert!(tokens.is_empty());
        let first = tokens.put("a");
        assert!(!tokens.is_empty());
        assert_eq!(tokens.get(first).copied(), Some("a"));
        assert_eq!(tokens.take(first), Some("a"));
        let second = tokens.put("b");
        assert_eq!(tokens.get(first), None);
        assert_eq!((tokens.take(first), tokens.take(Token(u64::MAX))), (None, None));
        assert_eq!(tokens.get(second), Some(&"b"));
        let third = tokens.put("c");
        assert_eq!(tokens.extract(|value| *value == "b"), ["b"]);
        assert_eq!((tokens.get(second), tokens.get(third), tokens.iter().count()), (None, Some(&"c"), 1));
    }
}
