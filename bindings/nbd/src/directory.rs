//! Resolves export names, which come from untrusted clients, to files in the exported directory.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use rustix::fs::{Dir, FileType, Mode, OFlags};

use crate::export::Export;

pub(crate) struct Directory(OwnedFd);

impl Directory {
    pub(crate) fn open(path: &str) -> io::Result<Self> {
        Ok(Self(rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?))
    }

    /// Lists the exports in alphabetical order.
    pub(crate) fn names(&self) -> io::Result<Vec<CString>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(&self.0)? {
            let entry = entry?;
            if entry.file_type() == FileType::RegularFile && entry.file_name().to_str().is_ok_and(is_exported)
            {
                names.push(entry.file_name().to_owned());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    /// Opens an export. A file without write permission becomes a read-only export.
    pub(crate) fn open_export(&self, name: &str, read_only: bool) -> io::Result<Export> {
        if !is_exported(name) {
            return Err(io::Error::other("expected the name of a file that does not start with a dot"));
        }
        // O_PATH has no effect on a FIFO or a device, and the check and the use then concern the same file.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let entry = File::from(rustix::fs::openat(&self.0, name, flags, Mode::empty())?);
        let metadata = entry.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file; symbolic links are not followed"));
        }
        let path = format!("/proc/self/fd/{}", entry.as_raw_fd());
        let open = |write| File::options().read(true).write(write).open(&path).map(|file| (file, write));
        let (file, is_writable) = match open(!read_only && !metadata.permissions().readonly()) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EACCES | libc::EROFS)) => open(false)?,
            opened => opened?,
        };
        if !scifs_client::is_scifs_file(file.as_fd()) {
            return Err(io::Error::other("not a file on a SciFS mount"));
        }
        Export::new(file, &path, is_writable)
    }
}

/// Excludes paths and hidden files, such as those that `scifs create` is still preparing.
fn is_exported(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && !name.contains('/')
}
