//! Messages between the processes of a rank, as one line of JSON each.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::thread;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Sends a message. Errors are ignored, because the sender learns of its peer's exit from end of file.
pub(crate) fn send(mut pipe: impl Write, message: &impl Serialize) {
    if let Ok(text) = serde_json::to_string(message) {
        let _ = pipe.write_all(format!("{text}\n").as_bytes()).and_then(|()| pipe.flush());
    }
}

/// Returns the messages until end of file.
pub(crate) fn receive<T: DeserializeOwned>(pipe: impl Read) -> impl Iterator<Item = T> {
    BufReader::new(pipe).lines().map_while(|line| serde_json::from_str(&line.ok()?).ok())
}

/// A supervisor's connection to the helper that accesses the mount for it. Dropping it tells that to exit.
#[derive(Debug)]
pub(crate) struct Link(UnixStream);

impl Link {
    /// Also returns the helper's end. A thread passes the helper's messages to `deliver`, and finally `None`.
    pub(crate) fn open<T: DeserializeOwned>(
        deliver: impl Fn(Option<T>) + Send + 'static,
    ) -> io::Result<(Self, UnixStream)> {
        let (socket, helpers_end) = UnixStream::pair()?;
        let reader = socket.try_clone()?;
        thread::spawn(move || {
            for message in receive(reader) {
                deliver(Some(message));
            }
            deliver(None);
        });
        Ok((Self(socket), helpers_end))
    }

    pub(crate) fn send(&self, message: &impl Serialize) {
        send(&self.0, message);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // This fails only if the helper has exited.
        let _ = self.0.shutdown(Shutdown::Write);
    }
}
