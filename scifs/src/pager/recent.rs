//! A few things that were used lately, the last first. Pure.

/// So many readers in order are told apart, of one file or of one process: a program may have a thread for each part of a file.
const KEPT: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Recent<T>(Vec<T>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Recent<T> {
    /// The last that is such a one. From now on it is the first.
    pub(crate) fn find(&mut self, is: impl Fn(&T) -> bool) -> Option<&mut T> {
        let at = self.0.iter().position(is)?;
        self.0.get_mut(..=at)?.rotate_right(1);
        self.0.first_mut()
    }

    /// What was used longest ago makes room for it.
    pub(crate) fn put(&mut self, new: T) {
        if self.0.len() == KEPT {
            self.0.pop();
        }
        self.0.insert(0, new);
    }

    pub(crate) fn first(&self) -> Option<&T> {
        self.0.first()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_stays_and_the_oldest_goes() {
        let mut recent = Recent::default();
        (0..KEPT).for_each(|n| recent.put(n));
        assert_eq!(recent.find(|n| *n == 0), Some(&mut 0));
        recent.put(KEPT);
        assert_eq!(recent.first(), Some(&KEPT));
        assert_eq!(recent.find(|n| *n == 1), None);
        assert_eq!(recent.find(|n| *n == 0), Some(&mut 0));
        assert_eq!(recent.0.len(), KEPT);
    }
}
