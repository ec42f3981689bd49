//! Queries the local node's identity and statistics.

use rustix::io::Errno;

use crate::abi::{self, Info};
use crate::error::Error;
use crate::{mount, sys};

/// Returns the statistics of the default mount's node.
pub fn info() -> Result<Info, Error> {
    let mount = mount::default_mount()?;
    let reply = mount.get().and_then(sys::ioctl::info).map_err(|errno| match errno {
        Errno::NOTTY | Errno::NOSYS => Error::NotOffered { what: "statistics" },
        errno => Error::Node { what: "reading node statistics", errno },
    })?;
    let info = Info::from_bytes(&reply).map_err(|_| Error::Version)?;
    if info.version == abi::VERSION { Ok(info) } else { Err(Error::Version) }
}
