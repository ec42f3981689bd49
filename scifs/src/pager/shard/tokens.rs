//! A generational slab that maps the engine's tokens to pending requests.
//!
//! A token holds the slot index in its low 32 bits and the slot's generation in its high 32 bits.

use crate::coherence::Token;

#[derive(Debug)]
pub(super) struct TokenSlab<T> {
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
}

#[derive(Debug)]
struct Slot<T> {
    /// Counts the values that were removed, so that their tokens do not match later ones.
    generation: u32,
    value: Option<T>,
}

impl<T> Default for TokenSlab<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> TokenSlab<T> {
    pub(super) fn put(&mut self, value: T) -> Token {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.slots.push(Slot { generation: 0, value: None });
                (self.slots.len() - 1) as u32
            }
        };
        let slot = &mut self.slots[index as usize];
        slot.value = Some(value);
        token(slot.generation, index)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    pub(super) fn get_mut(&mut self, token: Token) -> Option<&mut T> {
        self.slot(token)?.value.as_mut()
    }

    pub(super) fn take(&mut self, token: Token) -> Option<T> {
        let slot = self.slot(token)?;
        let value = slot.value.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(token.0 as u32);
        Some(value)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Token, &T)> {
        let slots = self.slots.iter().zip(0..);
        slots.filter_map(|(slot, index)| Some((token(slot.generation, index), slot.value.as_ref()?)))
    }

    /// Removes and returns all matching values.
    pub(super) fn extract(&mut self, matches: impl Fn(&T) -> bool) -> Vec<T> {
        let tokens: Vec<_> =
            self.iter().filter(|(_, value)| matches(value)).map(|(token, _)| token).collect();
        let mut values = Vec::new();
        for token in tokens {
            values.extend(self.take(token));
        }
        values
    }

    fn slot(&mut self, token: Token) -> Option<&mut Slot<T>> {
        let slot = self.slots.get_mut(token.0 as u32 as usize)?;
        (u64::from(slot.generation) == token.0 >> 32).then_some(slot)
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
        assert_eq!(tokens.get_mut(first).copied(), Some("a"));
        assert_eq!(tokens.take(first), Some("a"));
        let second = tokens.put("b");
        assert_eq!(tokens.get_mut(first), None);
        assert_eq!((tokens.take(first), tokens.take(Token(u64::MAX))), (None, None));
        assert_eq!(tokens.get_mut(second).copied(), Some("b"));
        let third = tokens.put("c");
        assert_eq!(tokens.extract(|value| *value == "b"), ["b"]);
        assert_eq!(tokens.get_mut(second), None);
        assert_eq!(tokens.get_mut(third).copied(), Some("c"));
        assert_eq!(tokens.iter().count(), 1);
    }
}
