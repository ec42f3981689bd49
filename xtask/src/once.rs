//! Preparations that several threads need, and that can fail.

use std::sync::Mutex;

use crate::error::Error;

/// Like [`std::sync::Once`], but after an error the next caller tries again.
pub(crate) struct Once {
    is_done: Mutex<bool>,
}

impl Once {
    pub(crate) const fn new() -> Self {
        Self { is_done: Mutex::new(false) }
    }

    pub(crate) fn run(&self, work: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        let mut is_done = self.is_done.lock().expect("no earlier attempt has panicked");
        if !*is_done {
            work()?;
            *is_done = true;
        }
        Ok(())
    }
}
