//! Protects a program from writes to its executable.
//!
//! The kernel refuses to open a running executable for writing, and `cp --force` relies on that. It does not
//! know that this one is running, so an executable that the user may write is mapped from a copy.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Access, MemfdFlags};
use rustix::io::{Errno, Result};

use super::Mapping;
use super::pages::Original;
use crate::cpu::Call;
use crate::{memory, procfs};

/// The device and the inode of the executable, if the user may write it.
#[derive(Debug)]
pub(super) struct WritableExecutable(Option<(u64, u64)>);

impl WritableExecutable {
    pub(super) fn new(path: &Path) -> Self {
        let is_writable = rustix::fs::access(path, Access::WRITE_OK).is_ok();
        Self(if is_writable { identity(path) } else { None })
    }

    /// Returns the file that a mapping should use instead, if it is one of the executable.
    pub(super) fn copy_if_mapped(&self, mapping: &Mapping) -> Result<Option<OwnedFd>> {
        if self.0.is_none() || mapping.has(libc::MAP_ANONYMOUS) || identity(&mapping.path()) != self.0 {
            return Ok(None);
        }
        let file_bytes = rustix::fs::stat(mapping.path())?.st_size as usize;
        if !memory::may_have_file_of(file_bytes) {
            return Err(Errno::NOMEM);
        }
        let original = Original::map(mapping.file, mapping.offset, mapping.bytes, mapping.protection)?;
        let copy = File::from(rustix::fs::memfd_create(procfs::EXECUTABLE_COPY, MemfdFlags::CLOEXEC)?);
        rustix::fs::ftruncate(&copy, file_bytes as u64)?;
        let bytes = mapping.bytes.min(file_bytes.saturating_sub(mapping.offset));
        let mut copied = 0;
        while copied < bytes {
            let source = original.addresses().start + copied;
            let arguments = [copy.as_raw_fd() as usize, source, bytes - copied, mapping.offset + copied];
            copied += Call::new(libc::SYS_pwrite64, &arguments).make()?;
        }
        Ok(Some(copy.into()))
    }
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}
