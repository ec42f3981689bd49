//! The node's end of the control socket, whose protocol and client are in `scifs_control`.
//!
//! The socket serves only the node's user and root. Other users of a mount get the observer socket, which has
//! the same protocol.
//!
//! - `server`: answers the requests.
//! - `cut`, `restore`: both ends of the requests that carry a cut or an image, whose formats are the daemon's.
//! - `listener`: connections and threads.
//! - `observers`: the same for the observer socket.

mod cut;
mod listener;
mod observers;
mod restore;
mod server;

pub use cut::RemoteSource;
pub use observers::Observers;
pub use restore::restore;
pub use server::{RunningNode, Server};
