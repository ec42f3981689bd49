//! The files of the class cache, and those that record chatty threads. They are read here because Java's file
//! classes would load further classes, and name the files of rank 0.
//!
//! A file has a checksum of the input and the output, followed by the output. The checksum also rejects a
//! file that a crash has left incomplete.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use twox_hash::XxHash3_64;

/// A name has this many files at most, so that recompiling a class does not make the cache grow for ever.
const VERSIONS: u64 = 4;

#[derive(Debug)]
pub(crate) struct Entry {
    path: PathBuf,
    input_hash: u64,
}

impl Entry {
    pub(crate) fn new(directory: &Path, name: &str, input: &[u8]) -> Self {
        let input_hash = XxHash3_64::oneshot(input);
        let file = format!("{:016x}-{}", XxHash3_64::oneshot(name.as_bytes()), input_hash % VERSIONS);
        Self { path: directory.join(file), input_hash }
    }

    fn checksum(&self, output: &[u8]) -> [u8; 8] {
        XxHash3_64::oneshot_with_seed(self.input_hash, output).to_le_bytes()
    }

    pub(crate) fn load(&self) -> Option<Vec<u8>> {
        let contents = fs::read(&self.path).ok()?;
        let (checksum, output) = contents.split_first_chunk()?;
        (*checksum == self.checksum(output)).then(|| output.to_vec())
    }

    /// Writers that race leave either one's file, or one whose checksum is wrong.
    pub(crate) fn save(&self, output: &[u8]) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            // Creating the parent would make a deleted image look present. The write reports any error.
            let _ = fs::create_dir(directory);
        }
        fs::write(&self.path, [&self.checksum(output), output].concat())
    }
}
