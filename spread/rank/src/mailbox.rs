//! Requests and replies between one thread of rank 0 and one of another rank, through the shared file.
//!
//! Each direction has a number of messages, which is a futex word, and the latest message. A wait never times
//! out, because the launchers end all ranks if one fails.

use std::marker::PhantomData;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use scifs_omp_abi::RANKS_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::memory::{self, MAILBOXES_OFFSET, WINDOW_OFFSET};
use crate::report::OrFail;

const SLOT_BYTES: usize = 128 << 10;
const MAILBOX_BYTES: usize = 2 * SLOT_BYTES;
pub(crate) const MAILBOXES_MAX: usize = (WINDOW_OFFSET - MAILBOXES_OFFSET) / MAILBOX_BYTES;
const LENGTH_OFFSET: usize = 4;
const MESSAGE_OFFSET: usize = 8;
const _: () = assert!(RANKS_MAX < MAILBOXES_MAX);

/// The daemon reads the futex word, so a wait fails for the same reasons as a load.
fn explain(error: scifs_client::Error) -> String {
    format!("a node may have failed or be out of memory ({error})")
}

/// The offset of one direction.
#[derive(Debug)]
struct Slot(usize);

impl Slot {
    fn word(&self, offset: usize) -> &'static AtomicU32 {
        memory::shared().segment.word(self.0 + offset).or_fail("find a mailbox")
    }

    fn send(&self, message: &impl Serialize) {
        let segment = &memory::shared().segment;
        let bytes = postcard::to_stdvec(message).or_fail("encode a message");
        assert!(MESSAGE_OFFSET + bytes.len() <= SLOT_BYTES, "the senders bound their messages");
        segment.write(self.0 + MESSAGE_OFFSET, &bytes).or_fail("write a message");
        self.word(LENGTH_OFFSET).store(bytes.len() as u32, SeqCst);
        self.word(0).fetch_add(1, SeqCst);
        segment.notify(self.0, 1).or_fail("wake another rank");
    }

    /// Waits for the message that follows the first `count`.
    fn receive<T: DeserializeOwned>(&self, count: u32) -> T {
        let segment = &memory::shared().segment;
        while self.word(0).load(SeqCst) == count {
            segment.wait(self.0, count, None).map_err(explain).or_fail("wait for another rank");
        }
        let mut bytes = vec![0; SLOT_BYTES.min(self.word(LENGTH_OFFSET).load(SeqCst) as usize)];
        segment.read(self.0 + MESSAGE_OFFSET, &mut bytes).or_fail("read a message");
        postcard::from_bytes(&bytes).or_fail("decode a message, which the program may have overwritten")
    }
}

#[derive(Debug)]
pub(crate) struct Mailbox<Request, Reply> {
    requests: Slot,
    replies: Slot,
    types: PhantomData<fn(Request) -> Reply>,
}

impl<Request: Serialize + DeserializeOwned, Reply: Serialize + DeserializeOwned> Mailbox<Request, Reply> {
    /// The first mailboxes belong to the ranks with their numbers, and the others to threads.
    pub(crate) fn new(number: usize) -> Self {
        let offset = MAILBOXES_OFFSET + number * MAILBOX_BYTES;
        Self { requests: Slot(offset), replies: Slot(offset + SLOT_BYTES), types: PhantomData }
    }

    pub(crate) fn send(&mut self, request: &Request) {
        self.requests.send(request);
    }

    pub(crate) fn await_reply(&mut self) -> Reply {
        self.replies.receive(self.requests.word(0).load(SeqCst).wrapping_sub(1))
    }

    pub(crate) fn serve(self, mut answer: impl FnMut(Request) -> Reply) -> ! {
        loop {
            let request = self.requests.receive(self.replies.word(0).load(SeqCst));
            self.replies.send(&answer(request));
        }
    }
}
