//! The numbered states of a file, and the steps between them. Step `n` leads from state `n` to state `n + 1`.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

const OLD_NAME: &str = "old";
const NEW_NAME: &str = "new";
pub(super) const NAMES: [&str; 2] = [OLD_NAME, NEW_NAME];

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Create(u32),
    Append(&'static [u8]),
    Chmod(u32),
    Rename,
    Unlink,
}

pub const STEP_COUNT: usize = 6;

/// Only the second append changes a page that the readers can have cached.
pub(super) const STEPS: [Step; STEP_COUNT] = [
    Step::Create(0o600),
    Step::Append(b"first"),
    Step::Chmod(0o640),
    Step::Append(b"second"),
    Step::Rename,
    Step::Unlink,
];

impl Step {
    /// Makes the change. That includes the close, before which the expulsion of the node could hide it.
    pub(super) fn execute(self, directory: &Path) -> io::Result<()> {
        let path = directory.join(OLD_NAME);
        match self {
            Self::Create(mode) => close(File::options().write(true).create_new(true).mode(mode).open(path)?),
            Self::Append(data) => {
                let mut file = File::options().append(true).open(path)?;
                file.write_all(data)?;
                close(file)
            }
            Self::Chmod(mode) => fs::set_permissions(path, Permissions::from_mode(mode)),
            Self::Rename => fs::rename(path, directory.join(NEW_NAME)),
            Self::Unlink => fs::remove_file(directory.join(NEW_NAME)),
        }
    }
}

/// Closes a file and reports the error that dropping it would ignore.
fn close(file: File) -> io::Result<()> {
    Ok(nix::unistd::close(file)?)
}

/// What a system call has found at one instant. A call by path yields two of these, because no file system
/// makes the lookup and the operation atomic. For the same reason, a listing yields one for each name.
#[derive(Clone, Debug)]
pub(super) enum Finding {
    Present(&'static str),
    Absent(&'static str),
    Attributes { mode: u32, size: u64 },
    Contents(Vec<u8>),
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) name: Option<&'static str>,
    /// `None` until the file is created. The inode outlives its name.
    mode: Option<u32>,
    contents: Vec<u8>,
}

impl State {
    pub(super) fn numbered(number: usize) -> Self {
        let mut state = Self::default();
        for step in &STEPS[..number] {
            match *step {
                Step::Create(mode) => {
                    state.name = Some(OLD_NAME);
                    state.mode = Some(mode);
                }
                Step::Append(data) => state.contents.extend_from_slice(data),
                Step::Chmod(mode) => state.mode = Some(mode),
                Step::Rename => state.name = Some(NEW_NAME),
                Step::Unlink => state.name = None,
            }
        }
        state
    }

    pub(super) fn explains(&self, finding: &Finding) -> bool {
        match *finding {
            Finding::Present(name) => self.name == Some(name),
            Finding::Absent(name) => self.name != Some(name),
            Finding::Attributes { mode, size } => {
                self.mode == Some(mode) && self.contents.len() as u64 == size
            }
            Finding::Contents(ref contents) => self.mode.is_some() && self.contents == *contents,
        }
    }
}
