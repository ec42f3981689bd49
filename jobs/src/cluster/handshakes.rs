//! The connections to the hub that have not yet proved that they have the key.

use std::collections::BTreeMap;
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

/// Bounds the threads that strangers can occupy. A rank that is turned away tries again.
const HANDSHAKES_MAX: usize = 128;
/// How long a connection keeps its place against newer ones. The ranks of a large job all connect at once.
const GRACE: Duration = Duration::from_secs(2);

struct Handshake {
    stream: TcpStream,
    start: Instant,
}

/// The handshakes by their numbers, which increase.
#[derive(Default)]
pub(super) struct Handshakes(BTreeMap<usize, Handshake>);

impl Handshakes {
    /// Makes room for a connection, if need be by closing the oldest. Returns false if there is none.
    pub(super) fn begin(&mut self, id: usize, stream: &TcpStream, now: Instant) -> bool {
        if self.0.len() >= HANDSHAKES_MAX {
            let Some(oldest) = self.0.first_entry().filter(|oldest| now >= oldest.get().start + GRACE) else {
                return false;
            };
            // This fails only if the connection has already ended.
            let _ = oldest.remove().stream.shutdown(Shutdown::Both);
        }
        let Ok(stream) = stream.try_clone() else { return false };
        self.0.insert(id, Handshake { stream, start: now });
        true
    }

    pub(super) fn end(&mut self, id: usize) {
        self.0.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn slow_strangers_give_way_to_a_new_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stranger = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        let mut handshakes = Handshakes::default();
        let start = Instant::now();
        for id in 0..HANDSHAKES_MAX {
            assert!(handshakes.begin(id, &stream, start));
        }
        assert!(!handshakes.begin(HANDSHAKES_MAX, &stream, start));
        assert!(handshakes.begin(HANDSHAKES_MAX + 1, &stream, start + GRACE));
        assert_eq!(stranger.read(&mut [0]).unwrap(), 0);
    }
}
