//! Byte-exact differences between two states of a page.

use std::fmt;
use std::sync::Arc;

/// The unit in which a diff is stored: one mask bit for each byte of a cache line.
pub const LINE_BYTES: usize = 64;

/// The bytes of a page that one node changed. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Diff(Arc<Vec<Line>>);

/// A line of a page in which at least one byte changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Line {
    /// The line's position in the page.
    pub index: u8,
    /// Bit `n` is set if byte `n` changed. The other bytes must not be stored, because other writers own
    /// them.
    pub mask: u64,
    pub bytes: [u8; LINE_BYTES],
}

impl Diff {
    /// Creates a diff from lines in ascending order.
    pub fn new(lines: Vec<Line>) -> Self {
        Self(Arc::new(lines))
    }

    /// Returns the bytes in which `page` differs from `twin`, if any, and makes `twin` equal to `page`.
    pub fn take(twin: &mut [u8], page: &[u8]) -> Option<Self> {
        let (old, new) = (twin.as_chunks_mut::<LINE_BYTES>().0, page.as_chunks::<LINE_BYTES>().0);
        let first = old.iter().zip(new).position(|(old, new)| old != new)?;
        let mut lines = Vec::with_capacity(new.len() - first);
        for (index, (old, new)) in old.iter_mut().zip(new).enumerate().skip(first) {
            if old != new {
                lines.push(Line { index: index as u8, mask: changed_bytes(old, new), bytes: *new });
                *old = *new;
            }
        }
        lines.shrink_to_fit();
        Some(Self::new(lines))
    }

    pub fn lines(&self) -> &[Line] {
        &self.0
    }

    /// Stores the changed bytes in a page that no other thread accesses.
    pub fn apply(&self, page: &mut [u8]) {
        let page = page.as_chunks_mut::<LINE_BYTES>().0;
        for line in self.lines() {
            let Some(target) = page.get_mut(usize::from(line.index)) else { continue };
            let words = target.as_chunks_mut().0.iter_mut().zip(line.bytes.as_chunks().0);
            for ((old, new), bits) in words.zip(line.mask.to_le_bytes()) {
                let mask = BYTE_MASKS[usize::from(bits)];
                *old = (u64::from_le_bytes(*old) & !mask | u64::from_le_bytes(*new) & mask).to_le_bytes();
            }
        }
    }

    /// Removes the bytes that `later` also changes.
    pub(super) fn without(mut self, later: &Self) -> Self {
        let mut masks = [0; 1 << u8::BITS];
        later.lines().iter().for_each(|line| masks[usize::from(line.index)] = line.mask);
        if self.lines().iter().any(|line| line.mask & masks[usize::from(line.index)] != 0) {
            for line in Arc::make_mut(&mut self.0) {
                line.mask &= !masks[usize::from(line.index)];
            }
        }
        self
    }
}

/// Expands each bit of an index to a byte.
const BYTE_MASKS: [u64; 256] = {
    let (mut masks, mut bits) = ([0; 256], 1_usize);
    while bits < 256 {
        masks[bits] = masks[bits & (bits - 1)] | 0xff << (8 * bits.trailing_zeros());
        bits += 1;
    }
    masks
};

/// Returns one bit for each byte that differs. Compares eight bytes at a time.
fn changed_bytes(old: &[u8; LINE_BYTES], new: &[u8; LINE_BYTES]) -> u64 {
    const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    /// Moves the top bit of each byte into the top byte.
    const GATHER: u64 = 0x0002_0408_1020_4081;
    let (old, new) = (old.as_chunks().0, new.as_chunks().0);
    u64::from_le_bytes(std::array::from_fn(|n| {
        let changed = u64::from_le_bytes(old[n]) ^ u64::from_le_bytes(new[n]);
        let non_zero = (((changed & LOW_BITS) + LOW_BITS) | changed) & !LOW_BITS;
        (non_zero.wrapping_mul(GATHER) >> 56) as u8
    }))
}

impl fmt::Debug for Diff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Diff")?;
        self.lines().iter().try_for_each(|line| write!(f, " {}:{:#x}", line.index, line.mask))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diff_stores_exactly_the_bytes_that_changed() {
        for pattern in 1..=255_usize {
            let is_changed = |at: usize| pattern >> (at % 8) & 1 == 1 && at % 200 < 100;
            let mut twin = [7; 4096];
            let page: [u8; 4096] = std::array::from_fn(|at| 7 ^ u8::from(is_changed(at)) << (at / 8 % 8));
            let diff = Diff::take(&mut twin, &page).unwrap();
            assert_eq!(twin, page);
            assert_eq!(Diff::take(&mut twin, &page), None);

            let mut other = [100; 4096];
            diff.apply(&mut other);
            assert_eq!(other, std::array::from_fn(|at| if is_changed(at) { page[at] } else { 100 }));
        }
    }

    #[test]
    fn a_later_diff_hides_the_bytes_that_it_changes() {
        let diff = |bytes: [u8; 3]| {
            let page: [u8; LINE_BYTES] = std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
            Diff::take(&mut [0; LINE_BYTES], &page).unwrap()
        };
        let mut page = [9; LINE_BYTES];
        diff([1, 1, 0]).without(&diff([0, 2, 2])).apply(&mut page);
        assert_eq!(page[..3], [1, 9, 9]);
    }
}
