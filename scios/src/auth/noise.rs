//! The Noise key exchange and the encrypted record layer.
//!
//! The `NNpsk0` pattern provides mutual authentication by a pre-shared key, and forward secrecy.
//!
//! A record is a little-endian u16 length followed by ciphertext that ends in a 16-byte tag. The nonce is an
//! implicit sequence number, so replaying, dropping, reordering or modifying a record makes decryption fail.
//! Records are Noise transport messages, but are encrypted and decrypted in place.

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use snow::error::StateProblem;
use snow::{Builder, HandshakeState};
use thiserror::Error;

use super::secret::Secret;

const PATTERN: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";
const PROLOGUE: &[u8] = b"SciFS fabric handshake";
const PSK_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
const LENGTH_BYTES: usize = 2;
const NOISE_MESSAGE_BYTES_MAX: usize = 65_535;

/// The maximum plaintext length of a record.
const RECORD_PLAIN_BYTES_MAX: usize = NOISE_MESSAGE_BYTES_MAX - TAG_BYTES;

/// The maximum length of a record, including its prefix.
pub const RECORD_BYTES_MAX: usize = LENGTH_BYTES + NOISE_MESSAGE_BYTES_MAX;

/// The pre-shared key, derived from the secret with HKDF.
pub(super) struct Psk([u8; PSK_BYTES]);

impl Psk {
    pub(super) fn derive(secret: &Secret) -> Self {
        use ring::hkdf::{HKDF_SHA256, Salt};
        let mut key = [0; PSK_BYTES];
        let random = Salt::new(HKDF_SHA256, b"SciFS").extract(secret.bytes());
        // Fails only for outputs longer than 255 hashes.
        if let Ok(stream) = random.expand(&[b"fabric psk 1"], HKDF_SHA256) {
            let _ = stream.fill(&mut key);
        }
        Self(key)
    }
}

/// The state of the two-message Noise key exchange.
pub(super) struct Exchange(HandshakeState);

impl Exchange {
    pub(super) fn initiator(psk: &Psk) -> Result<Self, snow::Error> {
        Ok(Self(builder(psk)?.build_initiator()?))
    }

    pub(super) fn responder(psk: &Psk) -> Result<Self, snow::Error> {
        Ok(Self(builder(psk)?.build_responder()?))
    }

    pub(super) fn write(&mut self, payload: &[u8]) -> Result<Vec<u8>, snow::Error> {
        // Leave space for the 32-byte ephemeral key and the authentication tags.
        let mut message = vec![0; payload.len() + 2 * PSK_BYTES + 2 * TAG_BYTES];
        let used = self.0.write_message(payload, &mut message)?;
        message.truncate(used);
        Ok(message)
    }

    pub(super) fn read(&mut self, message: &[u8]) -> Result<Vec<u8>, snow::Error> {
        let mut payload = vec![0; message.len()];
        let used = self.0.read_message(message, &mut payload)?;
        payload.truncate(used);
        Ok(payload)
    }

    pub(super) fn finish(mut self) -> Result<(Sealer, Opener), snow::Error> {
        if !self.0.is_handshake_finished() {
            return Err(StateProblem::HandshakeNotFinished.into());
        }
        let (initiator, responder) = self.0.dangerously_get_raw_split();
        let (own, other) =
            if self.0.is_initiator() { (initiator, responder) } else { (responder, initiator) };
        Ok((Sealer(Cipher::new(&own)?), Opener(Cipher::new(&other)?)))
    }
}

fn builder(psk: &Psk) -> Result<Builder<'_>, snow::Error> {
    Builder::new(PATTERN.parse()?).psk(0, &psk.0)?.prologue(PROLOGUE)
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum RecordError {
    #[error("encrypted record failed authentication: data was modified, replayed or dropped in transit")]
    Open,
    #[error("invalid encrypted record length {0}")]
    Length(usize),
    #[error("failed to encrypt a record")]
    Seal,
}

/// The key and the sequence number of one direction.
struct Cipher {
    key: Box<LessSafeKey>,
    records: u64,
}

impl Cipher {
    fn new(key: &[u8]) -> Result<Self, snow::Error> {
        let key = UnboundKey::new(&AES_256_GCM, key).map_err(|_| snow::Error::Input)?;
        Ok(Self { key: Box::new(LessSafeKey::new(key)), records: 0 })
    }

    /// Processes the next record with its nonce. The sequence number advances only if that succeeds.
    fn next_record<T, E>(&mut self, apply: impl FnOnce(&LessSafeKey, Nonce) -> Result<T, E>) -> Option<T> {
        let next = self.records.checked_add(1)?;
        let mut nonce = [0; NONCE_LEN];
        *nonce.last_chunk_mut()? = self.records.to_be_bytes();
        let result = apply(&self.key, Nonce::assume_unique_for_key(nonce)).ok()?;
        self.records = next;
        Some(result)
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cipher").field("records", &self.records).finish_non_exhaustive()
    }
}

/// The sending half of an encrypted connection.
#[derive(Debug)]
pub struct Sealer(Cipher);

impl Sealer {
    /// Encrypts `plain` as one or more records.
    pub fn seal(&mut self, plain: &[u8]) -> Result<Vec<u8>, RecordError> {
        let mut records = Vec::new();
        let read = |at: usize, into: &mut [u8]| into.copy_from_slice(&plain[at..][..into.len()]);
        self.seal_from(plain.len(), read, &mut records)?;
        Ok(records)
    }

    /// Encrypts `bytes` of plaintext, which `read` copies from a given offset. Returns the records, which are
    /// at the start of `buffer`. It only ever grows, so that reusing it does not zero it again.
    pub fn seal_from<'a>(
        &mut self,
        bytes: usize,
        mut read: impl FnMut(usize, &mut [u8]),
        buffer: &'a mut Vec<u8>,
    ) -> Result<&'a [u8], RecordError> {
        let total = bytes + bytes.div_ceil(RECORD_PLAIN_BYTES_MAX) * (LENGTH_BYTES + TAG_BYTES);
        buffer.resize(total.max(buffer.len()), 0);
        let records = buffer.get_mut(..total).ok_or(RecordError::Seal)?;
        for (index, record) in records.chunks_mut(RECORD_BYTES_MAX).enumerate() {
            let (length, body) = record.split_first_chunk_mut().ok_or(RecordError::Seal)?;
            *length = u16::try_from(body.len()).map_err(|_| RecordError::Seal)?.to_le_bytes();
            let (text, tag) = body.split_last_chunk_mut::<TAG_BYTES>().ok_or(RecordError::Seal)?;
            read(index * RECORD_PLAIN_BYTES_MAX, text);
            let seal = |key: &LessSafeKey, nonce| key.seal_in_place_separate_tag(nonce, Aad::empty(), text);
            tag.copy_from_slice(self.0.next_record(seal).ok_or(RecordError::Seal)?.as_ref());
        }
        Ok(records)
    }
}

/// The receiving half of an encrypted connection.
#[derive(Debug)]
pub struct Opener(Cipher);

impl Opener {
    /// Returns the total length of the record at the start of `bytes`, or `None` if its prefix is incomplete.
    pub fn record_bytes(bytes: &[u8]) -> Result<Option<usize>, RecordError> {
        let Some((length, _)) = bytes.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = usize::from(u16::from_le_bytes(*length));
        if length <= TAG_BYTES {
            return Err(RecordError::Length(length));
        }
        Ok(Some(LENGTH_BYTES + length))
    }

    /// Decrypts the record `buffer[start..]` to the start of `buffer`, and returns the plaintext.
    pub fn open<'a>(&mut self, buffer: &'a mut [u8], start: usize) -> Result<&'a [u8], RecordError> {
        let ciphertext = start + LENGTH_BYTES..;
        let open = |key: &LessSafeKey, nonce| key.open_within(nonce, Aad::empty(), buffer, ciphertext);
        Ok(self.0.next_record(open).ok_or(RecordError::Open)?)
    }
}

#[cfg(test)]
fn exchanged() -> (Exchange, Exchange) {
    let psk = Psk::derive(&Secret::from_bytes(b"0123456789abcdef"));
    let mut a = Exchange::initiator(&psk).unwrap();
    let mut b = Exchange::responder(&psk).unwrap();
    b.read(&a.write(b"").unwrap()).unwrap();
    a.read(&b.write(b"").unwrap()).unwrap();
    (a, b)
}

/// Returns the two ends of one direction of a connection.
#[cfg(test)]
pub(crate) fn record_layer() -> (Sealer, Opener) {
    let (a, b) = exchanged();
    (a.finish().unwrap().0, b.finish().unwrap().1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the Hello, the Answer and the first record of an exchange with fixed ephemeral keys.
    fn fixed() -> (Vec<u8>, Vec<u8>, Vec<u8>) {
        let psk = Psk::derive(&Secret::from_bytes(b"0123456789abcdef"));
        let build = |key| builder(&psk).unwrap().fixed_ephemeral_key_for_testing_only(key);
        let mut a = Exchange(build(&[1; 32]).build_initiator().unwrap());
        let mut b = Exchange(build(&[2; 32]).build_responder().unwrap());
        let hello = a.write(b"hello").unwrap();
        assert_eq!(b.read(&hello).unwrap(), b"hello");
        let answer = b.write(b"answer").unwrap();
        assert_eq!(a.read(&answer).unwrap(), b"answer");
        let ((mut sealer, _), (_, mut opener)) = (a.finish().unwrap(), b.finish().unwrap());
        let record = sealer.seal(b"record").unwrap();
        assert_eq!(open(&mut opener, &record).unwrap(), b"record");
        (hello, answer, record)
    }

    fn open(opener: &mut Opener, record: &[u8]) -> Result<Vec<u8>, RecordError> {
        opener.open(&mut record.to_vec(), 0).map(<[u8]>::to_vec)
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn fixed_keys_produce_golden_bytes() {
        let (hello, answer, record) = fixed();
        assert_eq!(
            hex(&hello),
            "a4e09292b651c278b9772c569f5fa9bb13d906b46ab68c9df9dc2b4409f8a2099c11f4f970138eb476cad5daf3e42eb176706b7106"
        );
        assert_eq!(
            hex(&answer),
            "ce8d3ad1ccb633ec7b70c17814a5c76ecd029685050d344745ba05870e587d59660bbabec551d167269cdd5e69b9b722734df362e93e"
        );
        assert_eq!(hex(&record), "1600b17c1f1eed22ad96d00bad5ccdb3a1fb700356c6d625");
    }

    #[test]
    fn an_unfinished_exchange_yields_no_keys() {
        let psk = Psk::derive(&Secret::from_bytes(b"0123456789abcdef"));
        assert!(Exchange::initiator(&psk).unwrap().finish().is_err());
    }

    #[test]
    fn records_decrypt_only_intact_and_in_order() {
        let (a, b) = exchanged();
        let ((mut sealer, mut own), (_, mut opener)) = (a.finish().unwrap(), b.finish().unwrap());
        let [first, second, third] = [(); 3].map(|()| sealer.seal(&[7; 100]).unwrap());
        let plain = Ok(vec![7; 100]);
        let failed = Err(RecordError::Open);
        assert_eq!(open(&mut own, &first), failed, "reflected");
        assert_eq!(open(&mut opener, &second), failed, "skipped");
        assert_eq!(open(&mut opener, &first), plain);
        assert_eq!(open(&mut opener, &first), failed, "replayed");
        assert_eq!(open(&mut opener, &second), plain);
        for length in 0..third.len() {
            assert_eq!(open(&mut opener, &third[..length]), failed, "truncated");
        }
        assert_eq!(open(&mut opener, &third), plain);
        assert_eq!(Opener::record_bytes(&[16, 0]), Err(RecordError::Length(16)));
    }

    #[test]
    fn long_plaintext_is_split_into_noise_transport_messages() {
        let long: Vec<u8> = (0..200_000u32).map(|i| (i % 249) as u8).collect();
        let (initiator, responder) = exchanged();
        for (sender, receiver) in [exchanged(), (responder, initiator)] {
            let sealed = sender.finish().unwrap().0.seal(&long).unwrap();
            let mut noise = receiver.0.into_transport_mode().unwrap();
            let mut rest = sealed.as_slice();
            let mut opened = Vec::new();
            let mut plain = vec![0; 65_535];
            while let Some(bytes) = Opener::record_bytes(rest).unwrap() {
                let length = noise.read_message(&rest[LENGTH_BYTES..bytes], &mut plain).unwrap();
                opened.extend_from_slice(&plain[..length]);
                rest = &rest[bytes..];
            }
            assert!(opened == long);
        }
    }
}
