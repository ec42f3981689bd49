//! A fault for tests: pages that can't be taken from programs. `SCIFS_WITHHELD` in the daemon's environment names the steps that fail,
//! `protect` or `punch`. A program that is to be ended for it can't be had reliably in any other way.

use std::sync::OnceLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Keeping programs from writing to a page.
    Protect,
    /// Taking a page's frame from whoever maps it.
    Punch,
}

pub(crate) fn fails(step: Step) -> bool {
    static FAILING: OnceLock<Vec<Step>> = OnceLock::new();
    FAILING.get_or_init(|| parse(&std::env::var("SCIFS_WITHHELD").unwrap_or_default())).contains(&step)
}

fn parse(steps: &str) -> Vec<Step> {
    let step = |name| match name {
        "protect" => Some(Step::Protect),
        "punch" => Some(Step::Punch),
        _ => None,
    };
    steps.split(',').filter_map(step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_fails_that_is_not_named() {
        assert_eq!(parse(""), []);
        assert_eq!(parse("punch,nonsense"), [Step::Punch]);
    }
}
