//! Reports the service state to systemd; see sd_notify(3). Does nothing unless `NOTIFY_SOCKET` is set.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use std::ffi::OsStr;
use std::io;

pub const SOCKET_ENV: &str = "NOTIFY_SOCKET";

/// Reports that startup is complete. `systemctl status` displays `status`.
pub fn ready(status: &str) {
    notify(&format!("READY=1\nSTATUS={status}\n"));
}

/// Reports that shutdown has begun.
pub fn stopping() {
    notify("STOPPING=1\n");
}

/// Replaces the text that `systemctl status` displays.
pub fn status(status: &str) {
    notify(&format!("STATUS={status}\n"));
}

fn notify(text: &str) {
    let Some(socket) = std::env::var_os(SOCKET_ENV).filter(|name| !name.is_empty()) else { return };
    if let Err(error) = send(&socket, text) {
        tracing::warn!(%error, socket = %socket.display(), "cannot notify systemd");
    }
}

/// Sends one datagram. A leading `@` denotes an abstract socket address.
fn send(socket: &OsStr, text: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(text.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_to_pathname_and_abstract_sockets() {
        let name = format!("scifs-notify-{}", std::process::id());
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let abstract_name = format!("@{name}");
        let pathname_socket = UnixDatagram::bind(&path).unwrap();
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let abstract_socket = UnixDatagram::bind_addr(&address).unwrap();
        for (socket, name) in
            [(pathname_socket, path.as_os_str()), (abstract_socket, OsStr::new(&abstract_name))]
        {
            send(name, "READY=1\n").unwrap();
            let mut bytes = [0; 64];
            let length = socket.recv(&mut bytes).unwrap();
            assert_eq!(&bytes[..length], b"READY=1\n");
        }
        std::fs::remove_file(&path).unwrap();
        assert!(send(path.as_os_str(), "READY=1\n").is_err());
    }
}
