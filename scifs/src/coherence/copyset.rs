//! The copyset: the members that hold a shared copy of a page.
//!
//! Small sets are stored inline and larger ones as a sparse bitmap, so a page with few readers needs no
//! allocation and a page with 1,000 readers needs 256 bytes. The representation is canonical, which makes the
//! derived `Eq` and `Hash` correct.

use std::fmt;

use super::ids::MemberNo;

const INLINE: usize = 5;

#[derive(Clone, PartialEq, Eq, Hash)]
pub enum CopySet {
    /// Up to `INLINE` members, sorted. Unused slots are zero.
    Inline { len: u8, members: [u32; INLINE] },
    /// More than `INLINE` members, as sorted (word index, bitmap word) pairs. Zero words are omitted.
    Bitmap(Box<Vec<(u32, u64)>>),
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
            Self::Bitmap(words) => words.iter().map(|(_, word)| word.count_ones() as usize).sum(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn contains(&self, member: MemberNo) -> bool {
        match self {
            Self::Inline { len, members } => members.iter().take(usize::from(*len)).any(|m| *m == member.0),
            Self::Bitmap(words) => {
                let word = words.binary_search_by_key(&(member.0 / 64), |(index, _)| *index);
                let word = word.ok().and_then(|found| words.get(found));
                word.is_some_and(|(_, word)| word >> (member.0 % 64) & 1 == 1)
            }
        }
    }

    pub fn first(&self) -> Option<MemberNo> {
        self.iter().next()
    }

    /// Iterates over the members in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = MemberNo> + '_ {
        let (inline, bitmap): (&[u32], &[(u32, u64)]) = match self {
            Self::Inline { len, members } => (members.get(..usize::from(*len)).unwrap_or_default(), &[]),
            Self::Bitmap(words) => (&[], words),
        };
        let bits = bitmap.iter().flat_map(|(index, word)| {
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| MemberNo(index * 64 + bit))
        });
        inline.iter().map(|m| MemberNo(*m)).chain(bits)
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
                *self = self.iter().filter(|m| *m != member).collect();
            }
            Self::Bitmap(_) => {}
        }
    }
}

fn add(words: &mut Vec<(u32, u64)>, member: MemberNo) {
    let bit = 1 << (member.0 % 64);
    match words.binary_search_by_key(&(member.0 / 64), |(index, _)| *index) {
        Ok(found) => {
            if let Some((_, word)) = words.get_mut(found) {
                *word |= bit;
            }
        }
        Err(position) => words.insert(position, (member.0 / 64, bit)),
    }
}

impl FromIterator<MemberNo> for CopySet {
    fn from_iter<I: IntoIterator<Item = MemberNo>>(iter: I) -> Self {
        let mut all: Vec<u32> = iter.into_iter().map(|m| m.0).collect();
        all.sort_unstable();
        all.dedup();
        if all.len() <= INLINE {
            let mut members = [0; INLINE];
            members.iter_mut().zip(&all).for_each(|(slot, m)| *slot = *m);
            return Self::Inline { len: all.len() as u8, members };
        }
        let mut words = Vec::new();
        all.into_iter().for_each(|m| add(&mut words, MemberNo(m)));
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
        (3..1000).for_each(|m| set.remove(MemberNo(m)));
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
