//! The choice between strict and lazy consistency, which each node makes for each page.

use std::num::NonZeroU8;

/// How a node treats a page. The nodes need not agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// Only the owner may write.
    Strict,
    /// Mappers may also write a shared copy.
    Lazy(UpdateCredit),
}

/// The number of updates that the holder applies to a copy that shows no sign of use. At the next update it
/// drops the copy. Stored with an offset of one, so that a `Consistency` takes a single byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct UpdateCredit(NonZeroU8);

impl Consistency {
    pub fn lazy(updates: u8) -> Self {
        Self::Lazy(UpdateCredit(NonZeroU8::MIN.saturating_add(updates)))
    }

    pub fn without_credit(self) -> Self {
        if self == Self::Strict { self } else { Self::lazy(0) }
    }

    /// Takes one update from the credit. Returns false if none is left.
    pub(super) fn use_credit(&mut self) -> bool {
        let Self::Lazy(UpdateCredit(credit)) = self else { return false };
        let Some(left) = NonZeroU8::new(credit.get() - 1) else { return false };
        *credit = left;
        true
    }
}
