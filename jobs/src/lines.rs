//! Messages between the processes of a rank, as one line of JSON each.

use std::io::{BufRead, BufReader, Read, Write};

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
