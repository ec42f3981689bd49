//! A buffer for messages that arrive before their service is ready for them.

use thiserror::Error;

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("too many messages arrived before they could be handled")]
pub struct TooManyEarlyMessages;

/// Keeps up to `MAX` messages with their senders, in order of arrival.
///
/// Nodes learn of a membership change at different times, so a message can precede the view that introduces its
/// sender or its epoch. After each view, a service [takes](Self::take) all messages and handles them as if they
/// had just arrived, which puts back those that are still early.
#[derive(Debug)]
pub struct EarlyMessages<Sender, M, const MAX: usize> {
    messages: Vec<(Sender, M)>,
}

impl<Sender, M, const MAX: usize> Default for EarlyMessages<Sender, M, MAX> {
    fn default() -> Self {
        Self { messages: Vec::new() }
    }
}

impl<Sender, M, const MAX: usize> EarlyMessages<Sender, M, MAX> {
    /// Appends a message, or drops it if the buffer is full.
    pub fn push(&mut self, from: Sender, message: M) -> Result<(), TooManyEarlyMessages> {
        if self.messages.len() >= MAX {
            return Err(TooManyEarlyMessages);
        }
        self.messages.push((from, message));
        Ok(())
    }

    /// Removes and returns all messages, oldest first.
    pub fn take(&mut self) -> Vec<(Sender, M)> {
        std::mem::take(&mut self.messages)
    }

    pub fn clear(&mut self) {
        self.messages.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_buffer_keeps_the_oldest_messages_in_order() {
        let mut early = EarlyMessages::<u8, &str, 2>::default();
        assert_eq!(early.push(2, "first"), Ok(()));
        assert_eq!(early.push(1, "second"), Ok(()));
        assert_eq!(early.push(1, "third"), Err(TooManyEarlyMessages));
        assert_eq!(early.take(), [(2, "first"), (1, "second")]);
        assert!(early.is_empty());
    }
}
