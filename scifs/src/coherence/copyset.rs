//! The copyset: the members that hold a shared copy of a page.
//!
//! Small sets are stored inline and larger ones as a sparse bitmap, so a page with few readers needs no
//! allocation and a page with 1,000 readers needs 256 bytes. The representation is canonical, which makes the
//! derived `Eq` and `Hash` correct.

use std::fmt;

use crate::peers::MemberNo;

const INLINE: usize = 5;

#[derive(Clone, PartialEq, Eq, Hash)]
pub enum CopySet {
    /// Up to `INLINE` members, sorted. Unused slots are zero.
    Inline { len: u8, members: [u32; INLINE] },
    /// More than `INLINE` members, as sorted words of a bitmap. Zero words are omitted.
    Bitmap(Box<Vec<Word>>),
}

/// The membership bits of the 64 members from `64 * index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Word {
    index: u32,
    bits: u64,
}

impl Word {
    /// Returns the word that contains only `member`.
    fn of(member: MemberNo) -> Self {
        Self { index: member.0 / u64::BITS, bits: 1 << (member.0 % u64::BITS) }
    }

    fn members(self) -> impl Iterator<Item = MemberNo> {
        let set_bits = (0..u64::BITS).filter(move |bit| self.bits & (1 << bit) != 0);
        set_bits.map(move |bit| MemberNo(self.index * u64::BITS + bit))
    }
}

impl Default for CopySet {
    fn default() -> Self {
        Self::Inline { len: 0, members: [0; INLINE] }
    }
}

impl CopySet {
    pub fn one(member: MemberNo) -> Self {
        let mut members = [0; INLINE];
        members[0] = member.0;
        Self::Inline { len: 1, members }
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Inline { len, .. } => usize::from(*len),
            Self::Bitmap(words) => words.iter().map(|word| word.bits.count_ones() as usize).sum(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn contains(&self, member: MemberNo) -> bool {
        match self {
            Self::Inline { len, members } => members.iter().take(usize::from(*len)).any(|m| *m == member.0),
            Self::Bitmap(words) => {
                let wanted = Word::of(member);
                let found = words.binary_search_by_key(&wanted.index, |word| word.index);
                found.is_ok_and(|at| words[at].bits & wanted.bits != 0)
            }
        }
    }

    pub fn first(&self) -> Option<MemberNo> {
        self.iter().next()
    }

    /// Iterates over the members in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = MemberNo> + '_ {
        // One of the two slices stays empty. This gives both representations the same iterator type.
        let mut inline: &[u32] = &[];
        let mut bitmap: &[Word] = &[];
        match self {
            Self::Inline { len, members } => inline = &members[..usize::from(*len)],
            Self::Bitmap(words) => bitmap = words,
        }
        inline.iter().map(|member| MemberNo(*member)).chain(bitmap.iter().flat_map(|word| word.members()))
    }

    pub fn insert(&mut self, member: MemberNo) {
        match self {
            Self::Inline { .. } if self.contains(member) => {}
            Self::Inline { .. } => *self = self.iter().chain(std::iter::once(member)).collect(),
            Self::Bitmap(words) => add(words, member),
        }
    }

    pub fn remove(&mut self, member: MemberNo) {
        match self {
            Self::Inline { len, members } => {
                let count = usize::from(*len);
                if let Some(index) = members.iter().take(count).position(|m| *m == member.0) {
                    members[index..count].rotate_left(1);
                    members[count - 1] = 0;
                    *len -= 1;
                }
            }
            Self::Bitmap(_) if self.contains(member) => {
                // Rebuilding the set keeps its representation canonical.
                *self = self.iter().filter(|m| *m != member).collect();
            }
            Self::Bitmap(_) => {}
        }
    }
}

fn add(words: &mut Vec<Word>, member: MemberNo) {
    let new = Word::of(member);
    match words.binary_search_by_key(&new.index, |word| word.index) {
        Ok(at) => words[at].bits |= new.bits,
        Err(at) => words.insert(at, new),
    }
}

impl FromIterator<MemberNo> for CopySet {
    fn from_iter<I: IntoIterator<Item = MemberNo>>(iter: I) -> Self {
        let mut all: Vec<u32> = iter.into_iter().map(|m| m.0).collect();
        all.sort_unstable();
        all.dedup();
        if all.len() <= INLINE {
            let mut members = [0; INLINE];
            members[..all.len()].copy_from_slice(&all);
            return Self::Inline { len: all.len() as u8, members };
        }
        let mut words = Vec::new();
        for member in all {
            add(&mut words, MemberNo(member));
        }
        Self::Bitmap(Box::new(words))
    }
}

impl fmt::Debug for CopySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_a_thousand_members_and_shrinks_back() {
        let mut set = CopySet::default();
        for m in (0..1000).rev() {
            set.insert(MemberNo(m));
            set.insert(MemberNo(m));
        }
        assert_eq!(set.len(), 1000);
        assert!(set.contains(MemberNo(999)) && !set.contains(MemberNo(1000)));
        for m in 3..1000 {
            set.remove(MemberNo(m));
        }
        assert_eq!(set, [0, 1, 2].map(MemberNo).into_iter().collect());
        assert_eq!(set.first(), Some(MemberNo(0)));
    }

    #[test]
    fn representation_is_canonical() {
        let a: CopySet = [4_000_000_000, 1, 2, 3, 4, 5, 6].map(MemberNo).into_iter().collect();
        let mut b = a.clone();
        b.insert(MemberNo(2000));
        b.remove(MemberNo(2000));
        assert_eq!(a, b);
        assert!(size_of::<CopySet>() <= 24);
    }
}
