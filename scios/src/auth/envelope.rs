//! Framing of handshake messages.
//!
//! The envelope identifies the sender as a SciFS node and indicates whether it uses a secret. Its layout must
//! be the same in all protocol versions, so that nodes can report a version mismatch.
//!
//! ```text
//! 0  magic "ScFS"    4  mode    5  step    6  body length, little-endian u16    8  body
//! ```

use crate::limits::HANDSHAKE_BYTES_MAX;

pub(super) const MAGIC: [u8; 4] = *b"ScFS";
pub(super) const ENVELOPE_BYTES: usize = 8;

/// Whether the handshake is authenticated with a shared secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Plain,
    Noise,
}

/// The message type. Each direction has its own types, so an echo server cannot complete a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Hello,
    Answer,
    Confirm,
    Verdict,
    Reject,
    Padding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Envelope<'a> {
    pub(super) mode: Mode,
    pub(super) step: Step,
    pub(super) body: &'a [u8],
}

impl Envelope<'_> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let mode = match self.mode {
            Mode::Plain => 1,
            Mode::Noise => 2,
        };
        let step = match self.step {
            Step::Hello => 1,
            Step::Answer => 2,
            Step::Confirm => 3,
            Step::Verdict => 4,
            Step::Reject => 5,
            Step::Padding => 6,
        };
        // Bodies are generated locally and are far shorter than `u16::MAX`.
        let length = (self.body.len() as u16).to_le_bytes();
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[mode, step]);
        out.extend_from_slice(&length);
        out.extend_from_slice(self.body);
    }
}

/// Parses the envelope at the start of `bytes` and returns it with its total length, or `None` if it is
/// incomplete. A wrong magic number is rejected at the first mismatching byte.
pub(super) fn read(bytes: &[u8]) -> Result<Option<(Envelope<'_>, usize)>, &'static str> {
    let known = bytes.len().min(MAGIC.len());
    if bytes.get(..known) != MAGIC.get(..known) {
        return Err("bad magic number");
    }
    let Some((head, rest)) = bytes.split_first_chunk::<ENVELOPE_BYTES>() else { return Ok(None) };
    let [_, _, _, _, mode, step, length @ ..] = *head;
    let mode = match mode {
        1 => Mode::Plain,
        2 => Mode::Noise,
        _ => return Err("unknown handshake mode"),
    };
    let step = match step {
        1 => Step::Hello,
        2 => Step::Answer,
        3 => Step::Confirm,
        4 => Step::Verdict,
        5 => Step::Reject,
        6 => Step::Padding,
        _ => return Err("unknown handshake step"),
    };
    let length = usize::from(u16::from_le_bytes(length));
    if length > HANDSHAKE_BYTES_MAX {
        return Err("handshake message too long");
    }
    Ok(rest.get(..length).map(|body| (Envelope { mode, step, body }, ENVELOPE_BYTES + length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelope_matches_golden_bytes() {
        let envelope = Envelope { mode: Mode::Noise, step: Step::Answer, body: b"xy" };
        let mut bytes = Vec::new();
        envelope.write(&mut bytes);
        assert_eq!(bytes, b"ScFS\x02\x02\x02\0xy");
        assert_eq!(read(&bytes), Ok(Some((envelope, 10))));
        for truncated in 0..bytes.len() {
            assert_eq!(read(&bytes[..truncated]), Ok(None));
        }
    }

    #[test]
    fn invalid_envelopes_are_rejected_early() {
        assert!(read(b"H").is_err());
        assert!(read(b"ScFS\x03\x01\0\0").is_err());
        assert!(read(b"ScFS\x01\x09\0\0").is_err());
        assert!(read(b"ScFS\x01\x01\xff\xff").is_err());
    }
}
