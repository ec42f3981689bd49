//! Access to a file through the [gateways](scifs_abi::gateway) of the nodes.
//!
//! Each function is one ioctl on the given descriptor, so it also works in the child of a fork.

use std::os::fd::BorrowedFd;

use scifs_abi::gateway::TicketForm;
pub use scifs_abi::gateway::{Store, Ticket};

use crate::error::Error;
use crate::sys::ioctl;

/// Lists the members that contribute memory and are not leaving.
pub fn stores(file: BorrowedFd<'_>) -> Result<Vec<Store>, Error> {
    let list = ioctl::stores(file).map_err(Error::ioctl("listing the nodes that store pages"))?;
    Ok(list.data.stores())
}

/// Obtains a ticket for a file that is open for reading and writing. [`scifs_abi::gateway::TICKET`] lists the
/// other conditions.
pub fn ticket(file: BorrowedFd<'_>, member: u32) -> Result<Ticket, Error> {
    let mut form = TicketForm::new(member);
    ioctl::ticket(file, &mut form).map_err(Error::ioctl("requesting a ticket for a gateway"))?;
    Ok(form.ticket())
}

/// Returns the `memory=` of the node that provides a file, or `None` if that has its default.
pub fn configured_memory(file: BorrowedFd<'_>) -> Result<Option<u64>, Error> {
    let bytes = ioctl::configured_memory(file).map_err(Error::ioctl("reading the node's memory="))?.data;
    Ok((bytes > 0).then_some(bytes))
}
