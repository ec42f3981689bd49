//! The connection handshake as a state machine without I/O. `verbs/tcp/receiver` drives it over sockets.
//!
//! ```text
//!   initiator                                            responder
//!   Hello   { identity, lane }                  ─────►
//!                                               ◄─────   Answer  { identity }
//!   Confirm { already connected? }              ─────►
//!                                               ◄─────   Verdict { accepted or duplicate }
//! ```
//!
//! With a secret, Hello and Answer form a Noise handshake, and Confirm and Verdict are the first encrypted
//! records. An attacker who replays a Hello receives an Answer, but lacks the keys to produce the Confirm.
//! The identities say whether lanes are encrypted, so the network cannot change that choice.

use std::sync::Arc;

use thiserror::Error;

use super::envelope::{self, ENVELOPE_BYTES, Envelope, Mode, Step};
use super::identity::{Local, PayloadError, Peer};
use super::noise::{Exchange, Opener, Sealer};
use crate::Lane;
use crate::limits::{HANDSHAKE_BYTES_MAX, HANDSHAKE_PADDING_BYTES};

/// A handshake failure. Both sides log it; the initiator also converts it to a `ConnectError`.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum HandshakeError {
    #[error("not a SciFS node: {0}")]
    NotSciFs(&'static str),
    #[error("peer uses protocol version {theirs}, this node uses {ours}")]
    Version { ours: u16, theirs: u16 },
    #[error("peer uses a different secret")]
    WrongSecret,
    #[error("peer requires a secret but this node has none")]
    SecretRequired,
    #[error("peer has no secret but this node requires one")]
    SecretUnexpected,
    #[error("peer has another value of encrypt=; give every node the same one")]
    Encryption { is_on_here: bool },
    #[error("node connected to itself")]
    SelfConnection,
    #[error("unexpected handshake step: {0}")]
    UnexpectedStep(&'static str),
    #[error("key confirmation failed; the handshake may be a replay")]
    Unconfirmed,
    #[error("cryptographic operation failed: {0}")]
    Crypto(String),
}

/// The outcome of [`Handshake::receive`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More bytes are needed.
    Waiting,
    /// Initiator: the peer's identity is known. Call `confirm` next.
    Identified,
    /// Responder: the Answer is ready to send. The peer's identity is known, but the Hello may be a replay.
    Answered,
    /// Responder: the peer is confirmed. `connected` is set if it already has a connection to this node. Call
    /// `verdict` next.
    Confirmed { connected: bool },
    /// Initiator: the responder accepted the connection. Call `finish` next.
    Accepted,
    /// Initiator: the responder rejected the connection in favor of another one to this node.
    Duplicate,
}

enum State {
    AwaitAnswer(Option<Box<Exchange>>),
    Identified(Option<(Sealer, Opener)>),
    AwaitVerdict(Option<(Sealer, Opener)>),
    AwaitHello,
    AwaitConfirm(Option<(Sealer, Opener)>),
    Confirmed(Option<(Sealer, Opener)>),
    Finished(Option<(Sealer, Opener)>),
    Failed,
}

/// A completed handshake. `records` encrypts and decrypts all subsequent frames, unless there is no secret or
/// the connection is a lane that both nodes leave unencrypted.
#[derive(Debug)]
pub struct Established {
    pub peer: Peer,
    pub lane: Lane,
    pub records: Option<(Sealer, Opener)>,
}

pub struct Handshake {
    local: Arc<Local>,
    state: State,
    peer: Option<Peer>,
    /// The responder learns it from the Hello.
    lane: Lane,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl std::fmt::Debug for Handshake {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handshake").field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl Handshake {
    /// Creates the connecting side. The Hello is immediately available from `take_output`.
    pub fn initiator(local: &Arc<Local>) -> Result<Self, HandshakeError> {
        Self::lane_initiator(local, Lane::MAIN)
    }

    /// Creates the connecting side of a lane.
    pub fn lane_initiator(local: &Arc<Local>, lane: Lane) -> Result<Self, HandshakeError> {
        let mut this = Self { lane, ..Self::new(local, State::AwaitAnswer(None)) };
        let payload = local.payload(lane);
        match &local.psk {
            None => this.send(Step::Hello, &payload),
            Some(psk) => {
                let mut exchange = Exchange::initiator(psk).map_err(crypto)?;
                let hello = exchange.write(&payload).map_err(crypto)?;
                this.send(Step::Hello, &hello);
                this.state = State::AwaitAnswer(Some(Box::new(exchange)));
            }
        }
        Ok(this)
    }

    /// Creates the accepting side.
    pub fn responder(local: &Arc<Local>) -> Self {
        Self::new(local, State::AwaitHello)
    }

    fn new(local: &Arc<Local>, state: State) -> Self {
        Self {
            local: Arc::clone(local),
            state,
            peer: None,
            lane: Lane::MAIN,
            input: Vec::new(),
            output: Vec::new(),
        }
    }

    pub fn peer(&self) -> Option<&Peer> {
        self.peer.as_ref()
    }

    pub fn lane(&self) -> Lane {
        self.lane
    }

    /// Returns the bytes to send. Call it after an error too: the output may report the cause to the peer.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Works like `take_output`, but puts padding before an Answer or a Confirm. A path that drops large packets
    /// then gets no connection, instead of one that carries heartbeats and stalls at the first page.
    pub fn take_padded_output(&mut self) -> Vec<u8> {
        let message = self.take_output();
        if !message.is_empty() && matches!(self.state, State::AwaitConfirm(_) | State::AwaitVerdict(_)) {
            for _ in 0..HANDSHAKE_PADDING_BYTES / HANDSHAKE_BYTES_MAX {
                self.send(Step::Padding, &[0; HANDSHAKE_BYTES_MAX]);
            }
        }
        self.output.extend(message);
        self.take_output()
    }

    /// Consumes at most one handshake message and returns the number of bytes consumed.
    ///
    /// Call it again with the remaining input. Input that remains after the handshake belongs to frames.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(usize, Progress), HandshakeError> {
        let before = self.input.len();
        // Buffer at most one message, to bound the memory an unauthenticated peer can use.
        let space = (ENVELOPE_BYTES + HANDSHAKE_BYTES_MAX).saturating_sub(before);
        let consumed = bytes.len().min(space);
        self.input.extend_from_slice(bytes.get(..consumed).unwrap_or_default());
        let input = std::mem::take(&mut self.input);
        let outcome = match envelope::read(&input) {
            Ok(None) => {
                self.input = input;
                return Ok((consumed, Progress::Waiting));
            }
            Ok(Some((message, length))) => {
                self.advance(message).map(|progress| (length.saturating_sub(before), progress))
            }
            Err(what) => Err(HandshakeError::NotSciFs(what)),
        };
        if outcome.is_err() {
            self.state = State::Failed;
        }
        outcome
    }

    fn advance(&mut self, message: Envelope<'_>) -> Result<Progress, HandshakeError> {
        if message.step == Step::Reject {
            return Err(rejection(message.body));
        }
        match (std::mem::replace(&mut self.state, State::Failed), message.step) {
            (state @ (State::AwaitAnswer(_) | State::AwaitConfirm(_)), Step::Padding) => {
                self.state = state;
                Ok(Progress::Waiting)
            }
            (State::AwaitHello, Step::Hello) => self.on_hello(message),
            (State::AwaitAnswer(exchange), Step::Answer) => self.on_answer(exchange, message),
            (State::AwaitConfirm(mut records), Step::Confirm) => {
                let connected = open_flag(&mut records, message)?;
                self.state = State::Confirmed(records);
                Ok(Progress::Confirmed { connected })
            }
            (State::AwaitVerdict(mut records), Step::Verdict) => {
                let accepted = open_flag(&mut records, message)?;
                self.state = State::Finished(records);
                Ok(if accepted { Progress::Accepted } else { Progress::Duplicate })
            }
            (State::AwaitAnswer(_), Step::Hello) => {
                Err(HandshakeError::NotSciFs("peer echoed the handshake"))
            }
            (_, step) => Err(HandshakeError::UnexpectedStep(step_name(step))),
        }
    }

    fn on_hello(&mut self, message: Envelope<'_>) -> Result<Progress, HandshakeError> {
        let local = Arc::clone(&self.local);
        let (payload, exchange) = match (&local.psk, message.mode) {
            (None, Mode::Plain) => (message.body.to_vec(), None),
            (Some(psk), Mode::Noise) => {
                let mut exchange = Exchange::responder(psk).map_err(crypto)?;
                let Ok(payload) = exchange.read(message.body) else {
                    return Err(self.reject(HandshakeError::WrongSecret));
                };
                (payload, Some(exchange))
            }
            (Some(_), Mode::Plain) => return Err(self.reject(HandshakeError::SecretUnexpected)),
            (None, Mode::Noise) => return Err(self.reject(HandshakeError::SecretRequired)),
        };
        // Respond even if the versions or settings differ, so that the initiator can report both.
        let ours = local.payload(Lane::MAIN);
        let records = match exchange {
            None => {
                self.send(Step::Answer, &ours);
                None
            }
            Some(mut exchange) => {
                let answer = exchange.write(&ours).map_err(crypto)?;
                self.send(Step::Answer, &answer);
                Some(exchange.finish().map_err(crypto)?)
            }
        };
        self.lane = self.identify(&payload)?.lane;
        self.state = State::AwaitConfirm(records);
        Ok(Progress::Answered)
    }

    fn on_answer(
        &mut self,
        exchange: Option<Box<Exchange>>,
        message: Envelope<'_>,
    ) -> Result<Progress, HandshakeError> {
        let (payload, records) = match (exchange, message.mode) {
            (None, Mode::Plain) => (message.body.to_vec(), None),
            (Some(mut exchange), Mode::Noise) => {
                let payload = exchange.read(message.body).map_err(|_| HandshakeError::WrongSecret)?;
                (payload, Some(exchange.finish().map_err(crypto)?))
            }
            (None, Mode::Noise) => return Err(HandshakeError::SecretRequired),
            (Some(_), Mode::Plain) => return Err(HandshakeError::SecretUnexpected),
        };
        self.identify(&payload)?;
        self.state = State::Identified(records);
        Ok(Progress::Identified)
    }

    fn identify(&mut self, payload: &[u8]) -> Result<&Peer, HandshakeError> {
        let ours = self.local.version;
        let peer = Peer::read(payload, ours).map_err(|error| match error {
            PayloadError::Version(theirs) => HandshakeError::Version { ours, theirs },
            PayloadError::Malformed => HandshakeError::NotSciFs("malformed identity"),
        })?;
        if peer.id == self.local.id {
            return Err(HandshakeError::SelfConnection);
        }
        if peer.encrypts_lanes != self.local.encrypts_lanes() {
            return Err(HandshakeError::Encryption { is_on_here: self.local.encrypts_lanes() });
        }
        Ok(self.peer.insert(peer))
    }

    /// Sends the initiator's Confirm after `Identified`, stating whether this peer is already connected.
    pub fn confirm(&mut self, connected: bool) -> Result<(), HandshakeError> {
        match std::mem::replace(&mut self.state, State::Failed) {
            State::Identified(mut records) => {
                self.send_flag(Step::Confirm, &mut records, connected)?;
                self.state = State::AwaitVerdict(records);
                Ok(())
            }
            _ => Err(HandshakeError::UnexpectedStep("confirm")),
        }
    }

    /// Sends the responder's Verdict after `Confirmed`, accepting the connection or rejecting a duplicate.
    pub fn verdict(&mut self, accept: bool) -> Result<(), HandshakeError> {
        match std::mem::replace(&mut self.state, State::Failed) {
            State::Confirmed(mut records) => {
                self.send_flag(Step::Verdict, &mut records, accept)?;
                self.state = State::Finished(records);
                Ok(())
            }
            _ => Err(HandshakeError::UnexpectedStep("verdict")),
        }
    }

    /// Completes the handshake after `Accepted` or `verdict(true)`.
    pub fn finish(self) -> Result<Established, HandshakeError> {
        let (State::Finished(records), Some(peer)) = (self.state, self.peer) else {
            return Err(HandshakeError::UnexpectedStep("finish"));
        };
        let is_encrypted = self.lane == Lane::MAIN || self.local.encrypts_lanes();
        Ok(Established { peer, lane: self.lane, records: if is_encrypted { records } else { None } })
    }

    fn send(&mut self, step: Step, body: &[u8]) {
        let mode = if self.local.psk.is_some() { Mode::Noise } else { Mode::Plain };
        Envelope { mode, step, body }.write(&mut self.output);
    }

    fn send_flag(
        &mut self,
        step: Step,
        records: &mut Option<(Sealer, Opener)>,
        flag: bool,
    ) -> Result<(), HandshakeError> {
        let plain = [u8::from(flag)];
        match records {
            None => self.send(step, &plain),
            Some((sealer, _)) => {
                let sealed = sealer.seal(&plain).map_err(|e| HandshakeError::Crypto(e.to_string()))?;
                self.send(step, &sealed);
            }
        }
        Ok(())
    }

    /// Sends an unencrypted Reject that contains only a reason code, and returns `error`.
    fn reject(&mut self, error: HandshakeError) -> HandshakeError {
        let code = match error {
            // The code describes the mismatch from the peer's point of view.
            HandshakeError::SecretUnexpected => REJECT_SECRET_REQUIRED,
            HandshakeError::SecretRequired => REJECT_SECRET_UNEXPECTED,
            _ => REJECT_WRONG_SECRET,
        };
        self.send(Step::Reject, &[code]);
        error
    }
}

const REJECT_SECRET_REQUIRED: u8 = 1;
const REJECT_SECRET_UNEXPECTED: u8 = 2;
const REJECT_WRONG_SECRET: u8 = 3;

fn rejection(body: &[u8]) -> HandshakeError {
    match body {
        [REJECT_SECRET_REQUIRED] => HandshakeError::SecretRequired,
        [REJECT_SECRET_UNEXPECTED] => HandshakeError::SecretUnexpected,
        [REJECT_WRONG_SECRET] => HandshakeError::WrongSecret,
        _ => HandshakeError::NotSciFs("unknown reject code"),
    }
}

fn open_flag(records: &mut Option<(Sealer, Opener)>, message: Envelope<'_>) -> Result<bool, HandshakeError> {
    let mut buffer = [0; 32];
    let flag = match (records, message.mode) {
        (None, Mode::Plain) => message.body,
        (Some((_, opener)), Mode::Noise) => {
            let record = buffer.get_mut(..message.body.len()).ok_or(HandshakeError::Unconfirmed)?;
            record.copy_from_slice(message.body);
            opener.open(record, 0).map_err(|_| HandshakeError::Unconfirmed)?
        }
        _ => return Err(HandshakeError::Unconfirmed),
    };
    match flag {
        [0] => Ok(false),
        [1] => Ok(true),
        _ => Err(HandshakeError::Unconfirmed),
    }
}

fn step_name(step: Step) -> &'static str {
    match step {
        Step::Hello => "hello",
        Step::Answer => "answer",
        Step::Confirm => "confirm",
        Step::Verdict => "verdict",
        Step::Reject => "reject",
        Step::Padding => "padding",
    }
}

fn crypto(error: snow::Error) -> HandshakeError {
    HandshakeError::Crypto(error.to_string())
}

#[cfg(test)]
mod tests;
