//! A short list in most-recently-used order.

/// The number of sequential streams tracked per file or process. Each thread may scan its own range.
/// There is room for 64 such streams, and as many faults that do not become one.
const CAPACITY: usize = 128;

#[derive(Clone, Debug)]
pub(crate) struct MruList<T>(Vec<T>);

impl<T> Default for MruList<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> MruList<T> {
    /// Moves the most recent matching entry to the front and returns it.
    pub(crate) fn find(&mut self, matches: impl Fn(&T) -> bool) -> Option<&mut T> {
        let at = self.0.iter().position(matches)?;
        self.0.get_mut(..=at)?.rotate_right(1);
        self.0.first_mut()
    }

    /// Inserts at the front, evicting the least recently used entry if the list is full.
    pub(crate) fn put(&mut self, new: T) {
        if self.0.len() == CAPACITY {
            self.0.pop();
        }
        self.0.insert(0, new);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut()
    }

    pub(crate) fn first(&self) -> Option<&T> {
        self.0.first()
    }

    pub(crate) fn first_mut(&mut self) -> Option<&mut T> {
        self.0.first_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_entry_is_evicted() {
        let mut recent = MruList::default();
        for n in 0..CAPACITY {
            recent.put(n);
        }
        assert_eq!(recent.find(|n| *n == 0), Some(&mut 0));
        recent.put(CAPACITY);
        assert_eq!(recent.first(), Some(&CAPACITY));
        assert_eq!(recent.find(|n| *n == 1), None);
        assert_eq!(recent.find(|n| *n == 0), Some(&mut 0));
        assert_eq!(recent.0.len(), CAPACITY);
    }
}
