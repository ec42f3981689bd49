//! Checks that the engine's single transition for a run of pages equals one transition for each page.

use std::collections::BTreeMap;

use scifs::coherence::{Body, Effect, Effects, Engine, Input, MemberNo, PageId};
use scios::Nanos;

use super::violation::Violation;

/// Works like `Engine::handle`. If the input may concern a run, a copy of the engine handles it page by page,
/// and must reach the same state with the same effects.
pub fn handle_checked(engine: &mut Engine, now: Nanos, input: Input) -> Result<Effects, Violation> {
    if !may_concern_a_run(&input) {
        return Ok(engine.handle(now, input));
    }
    let mut reference = engine.clone();
    let expected = reference.handle_page_by_page(now, input.clone());
    let effects = engine.handle(now, input.clone());
    if *engine != reference || effects_by_page(&effects) != effects_by_page(&expected) {
        return Err(Violation::RunDiffers(format!("{input:?} caused {effects:?} instead of {expected:?}")));
    }
    Ok(effects)
}

fn may_concern_a_run(input: &Input) -> bool {
    match input {
        Input::Fault(fault) => fault.run > 1,
        Input::ReadAhead(request) => request.run > 1,
        Input::Released { run, .. } | Input::Evict { run, .. } => *run > 1,
        // Finding a home releases the requests for all pages of its extent.
        Input::Message { message, .. } => {
            message.run > 1 || matches!(message.body, Body::HomeReply { .. } | Body::HomeBackupAck)
        }
        _ => false,
    }
}

/// What a step does about one page. A message may be coalesced with an earlier one, which moves it past local
/// effects and past messages to other members, so these lists are separate.
#[derive(Default, PartialEq)]
struct PageEffects {
    local: Vec<Effect>,
    messages: BTreeMap<MemberNo, Vec<Body>>,
}

/// Lists the effects on each page in order. The order of effects on different pages does not matter.
fn effects_by_page(effects: &Effects) -> BTreeMap<Option<PageId>, PageEffects> {
    let mut by_page = BTreeMap::<_, PageEffects>::new();
    for effect in effects.as_slice() {
        let Effect::Send { to, message } = effect else {
            let mut effect = effect.clone();
            by_page.entry(effect.page_mut().copied()).or_default().local.push(effect);
            continue;
        };
        for page in (0..message.run.into()).filter_map(|n| message.page.offset_in_extent(n)) {
            let messages = &mut by_page.entry(Some(page)).or_default().messages;
            messages.entry(*to).or_default().push(message.body.clone());
        }
    }
    by_page
}
