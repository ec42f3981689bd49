//! Word that a page has arrived, or that a change of hands is complete. Mostly nobody waits for it, so it goes along with the next message
//! to that member: a message of its own would wake a thread there, perhaps in the way of one that a program waits for. A message that a
//! program waits for goes before word of other pages, and takes it along only when there is much of it. Where it comes to, it is kept until
//! there is more of it, or until something else happens to its page. Whoever does wait for word, the page's home, says so.

use std::sync::Arc;

use scios::NodeId;
use scios::rpc::Way;
use scios::rpc::codec::{DecodeError, Message as Wire, Reader, Writer};
use smallvec::SmallVec;

use super::limits::{HELD_BACK_MAX, URGED_MAX, WORD_MAX};
use super::link::Letter;
use super::pages::Pages;
use super::shard::{Stranger, number_of};
use super::turn::{After, Turn};
use super::wire::{get_page, put_page};
use crate::coherence::{Body, Engine, MemberNo, Message, PageId};

/// The pages of which word may still be held back: what is said about them must not arrive before it.
#[derive(Debug, Default)]
pub(super) struct HeldBack(SmallVec<[(MemberNo, PageId, u16); HELD_BACK_MAX]>);

impl HeldBack {
    fn is_full(&self) -> bool {
        self.0.len() >= HELD_BACK_MAX
    }

    fn put(&mut self, to: MemberNo, word: &Message) {
        self.0.push((to, word.page, word.run));
    }

    /// Whether this message goes before what is held back for `to`. If not, all of that leaves with it.
    fn is_overtaken(&mut self, to: MemberNo, message: &Message) -> bool {
        let may_come_later = |(member, page, run): &(MemberNo, PageId, u16)| {
            *member != to || message.may_overtake((*page, *run))
        };
        let is_overtaken = message.hurries() && !self.is_full() && self.0.iter().all(may_come_later);
        if !is_overtaken {
            self.0.retain(|(member, ..)| *member != to);
        }
        is_overtaken
    }
}

/// Somebody waits for what you have to say about this page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Urge {
    pub(super) page: PageId,
}

impl Wire for Urge {
    const KIND: u16 = 261;
    /// A hint, which does no harm at any time.
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        put_page(to, self.page);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { page: get_page(from)? })
    }
}

/// The pages that something is about, all in one extent, and the bytes that came with it.
#[derive(Clone, Copy, Debug)]
pub(super) struct About<'a> {
    pub(super) first: PageId,
    pub(super) pages: u16,
    pub(super) bytes: Option<&'a [u8]>,
}

impl About<'_> {
    pub(super) fn one(page: PageId) -> Self {
        Self::run(page, 1)
    }

    pub(super) fn run(first: PageId, pages: u16) -> Self {
        Self { first, pages, bytes: None }
    }
}

impl Pages {
    /// Word that nobody waits for is heard later, much of it together. Gives the message back if it has to be heard now.
    pub(super) fn keep_word(&self, number: usize, node: NodeId, message: Message) -> Option<Message> {
        if !message.is_word() || message.run > 1 {
            return Some(message);
        }
        let Some(shard) = self.shards.get(number) else { return Some(message) };
        let mut shard = shard.lock();
        let awaits = |engine: &Engine| engine.awaits_word(message.page);
        let somebody_waits = shard.urged.contains(&message.page) || shard.engine.as_ref().is_none_or(awaits);
        if somebody_waits || shard.word.len() == WORD_MAX {
            return Some(message);
        }
        shard.word.push(Stranger { node, message });
        None
    }

    /// Hears what is left when nothing else happens. Waits for no shard.
    pub(super) fn hear_all_word(self: &Arc<Self>) {
        let mut after = After::default();
        for (number, shard) in self.shards.iter().enumerate() {
            if let Some(shard) = shard.try_lock().filter(|shard| !shard.word.is_empty()) {
                self.turn_with(shard, number, None, &mut after, |_| {});
            }
        }
        self.finish(after);
    }

    pub(super) fn hear_urge(self: &Arc<Self>, node: NodeId, urge: Result<Urge, DecodeError>) {
        let page = match urge {
            Ok(Urge { page }) => page,
            Err(why) => return self.refuse(node, &why.to_string()),
        };
        let mut after = After::default();
        self.turn(number_of(page.extent()), &mut after, |turn| turn.urged(page));
        self.finish(after);
    }
}

impl Turn<'_> {
    /// Hears word of pages before anything else happens to them.
    pub(super) fn hear_word(&mut self, about: Option<About<'_>>) {
        let concerns =
            |word: &Stranger| about.is_none_or(|about| !word.message.is_apart(about.first, about.pages));
        if self.shard.word.iter().any(concerns) {
            let mut word = std::mem::take(&mut self.shard.word);
            word.drain(..).for_each(|Stranger { node, message }| self.message(node, message, &[]));
            // Its room is used again.
            self.shard.word = word;
        }
    }

    pub(super) fn urge(&mut self, member: MemberNo, page: PageId) {
        let Some(engine) = self.engine() else { return };
        let (me, epoch) = (engine.me(), engine.epoch().0);
        if member == me {
            self.urged(page);
        } else if let Some(link) = self.shard.roster.link(member) {
            self.pages.peers.send(
                link,
                epoch,
                Letter { message: &Urge { page }, body: &[], way: Way::InOrder },
            );
        }
    }

    /// What is held back leaves now. What this node will have to say about the page later isn't held back.
    fn urged(&mut self, page: PageId) {
        if self.engine().and_then(|engine| engine.page(page)).is_some_and(|page| page.busy) {
            if self.shard.urged.len() >= URGED_MAX {
                // Word of them may take a tick now.
                self.shard.urged.clear();
            }
            self.shard.urged.insert(page);
        }
        self.pages.rpc.fabric().hurry();
    }

    /// How a message goes to another member.
    pub(super) fn way(&mut self, to: MemberNo, message: &Message) -> Way {
        if self.has_time(message) {
            if self.shard.held_back.is_full() {
                // Most of it has left with messages of other shards. After this all has.
                self.pages.rpc.fabric().hurry();
                self.shard.held_back = HeldBack::default();
            }
            self.shard.held_back.put(to, message);
            Way::Along
        } else if self.shard.held_back.is_overtaken(to, message) {
            Way::First
        } else {
            Way::InOrder
        }
    }

    /// Whether nobody waits for this message.
    fn has_time(&mut self, message: &Message) -> bool {
        let has_time = match message.body {
            Body::Done => true,
            // As long as the page stays here anyway. Else it was taken in for its giver's sake, who needs the memory.
            Body::Got => {
                let now = self.now();
                let page = self.engine().and_then(|engine| engine.page(message.page));
                page.is_some_and(|page| page.hold_until > now)
            }
            _ => return false,
        };
        let urged = &mut self.shard.urged;
        let is_urged = !urged.is_empty()
            && (0..u32::from(message.run))
                .filter_map(|n| message.page.ahead(n))
                .filter(|page| urged.remove(page))
                .count()
                > 0;
        has_time && !is_urged
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::{Epoch, Mode, SegmentId};

    #[test]
    fn what_a_program_waits_for_goes_before_word_of_other_pages_only() {
        let message = |index, body| {
            let page = PageId { segment: SegmentId(1), index };
            Message { epoch: Epoch(1), page, run: 2, body }
        };
        let get = |index| message(index, Body::Get { mode: Mode::Read, fresh: false });
        let [near, far] = [MemberNo(1), MemberNo(2)];
        let mut held_back = HeldBack::default();
        held_back.put(near, &message(10, Body::Got));
        assert!(held_back.is_overtaken(far, &get(11)), "that is held back for another member");
        assert!(!held_back.is_overtaken(near, &get(11)));
        assert!(held_back.is_overtaken(near, &get(11)), "it has left");
        held_back.put(near, &message(10, Body::Done));
        assert!(held_back.is_overtaken(near, &get(8)) && held_back.is_overtaken(near, &get(12)));
        assert!(!held_back.is_overtaken(near, &get(10)), "it is still there");
        held_back.put(near, &message(10, Body::Done));
        assert!(!held_back.is_overtaken(near, &message(20, Body::Ack)), "nobody waits for it");
        while !held_back.is_full() {
            held_back.put(near, &message(10, Body::Done));
        }
        assert!(!held_back.is_overtaken(near, &get(12)), "that is enough of it");
        assert!(held_back.is_overtaken(near, &get(10)), "all has left");
    }
}
