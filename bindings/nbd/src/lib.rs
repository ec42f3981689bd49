//! The nbdkit plugin behind `scifs nbd`. It exports the regular files of one directory on a SciFS mount.
//!
//! nbdkit implements the protocol and TLS, and checks each request against the export's size. Its own file
//! plugin would pay a FUSE round trip for every read, follow symbolic links out of the directory, and
//! allocate memory for small trims.

mod directory;
mod export;
mod mapping;
mod registration;

use std::sync::OnceLock;

use nbdkit::{Error, ExtentHandle, ExtentType, Flags, FuaFlags, Result, Server, ThreadModel};

use directory::Directory;
use export::Export;

static DIRECTORY: OnceLock<Directory> = OnceLock::new();

fn directory() -> Result<&'static Directory> {
    DIRECTORY.get().ok_or_else(|| Error::new(libc::EINVAL, "the parameter dir=DIR is missing"))
}

impl Server for Export {
    fn name() -> &'static str {
        "scifs"
    }

    fn config(key: &str, value: &str) -> Result<()> {
        if key != "dir" || DIRECTORY.set(Directory::open(value)?).is_err() {
            return Err(Error::new(libc::EINVAL, format!("unexpected parameter {key}; pass only dir=DIR")));
        }
        Ok(())
    }

    fn config_complete() -> Result<()> {
        directory().map(drop)
    }

    fn thread_model() -> Result<ThreadModel> {
        Ok(ThreadModel::Parallel)
    }

    fn open(read_only: bool) -> Result<Box<dyn Server>> {
        let name = nbdkit::export_name().map_err(|error| Error::new(libc::EINVAL, error))?;
        let export = directory()?.open_export(&name, read_only).map_err(|error| {
            Error::new(
                error.raw_os_error().unwrap_or(libc::EINVAL),
                format!("cannot export {name:?}: {error}"),
            )
        })?;
        Ok(Box::new(export))
    }

    fn get_size(&self) -> Result<i64> {
        Ok(self.size().cast_signed())
    }

    fn can_write(&self) -> Result<bool> {
        Ok(self.is_writable())
    }

    /// Allows several connections, because the file is coherent and a sync covers the writes of all nodes.
    fn can_multi_conn(&self) -> Result<bool> {
        Ok(true)
    }

    /// Has nbdkit call `flush` after each request with the FUA flag.
    fn can_fua(&self) -> Result<FuaFlags> {
        Ok(FuaFlags::Emulate)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        Ok(self.read(buffer, offset)?)
    }

    fn write_at(&self, buffer: &[u8], offset: u64, _: Flags) -> Result<()> {
        Ok(self.write(buffer, offset)?)
    }

    fn flush(&self) -> Result<()> {
        Ok(self.sync()?)
    }

    fn trim(&self, count: u32, offset: u64, _: Flags) -> Result<()> {
        Ok(self.discard(offset..offset + u64::from(count))?)
    }

    fn zero(&self, count: u32, offset: u64, flags: Flags) -> Result<()> {
        let range = offset..offset + u64::from(count);
        Ok(if flags.contains(Flags::MAY_TRIM) { self.punch(range) } else { self.write_zeros(range) }?)
    }

    fn extents(&self, count: u32, offset: u64, flags: Flags, extents: &mut ExtentHandle) -> Result<()> {
        let mut at = offset;
        let end = offset + u64::from(count);
        // A reply may be short. Each run costs a query of all members.
        for _ in 0..if flags.contains(Flags::REQ_ONE) { 1 } else { RUNS_MAX } {
            let data = self.next_data(at..end)?;
            extents.add(at, data.start - at, ExtentType::HoleZero)?;
            extents.add(data.start, data.end - data.start, ExtentType::Allocated)?;
            at = data.end;
            if at == end {
                break;
            }
        }
        Ok(())
    }
}

/// The most runs of data in one reply to a block status request.
const RUNS_MAX: usize = 256;
