//! Fault injection for tests, compiled into debug builds only.
//!
//! `SCIFS_WITHHELD` in the daemon's environment is a comma-separated list of the revocation steps that fail:
//! `protect`, `punch` or both. This is the only reliable way to test that a process is killed when one of its
//! pages cannot be revoked.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Write-protecting a page in the processes that map it.
    Protect,
    /// Punching a frame out of its memfd, which unmaps it from all processes.
    Punch,
}

#[cfg(not(debug_assertions))]
pub(crate) fn fails(_: Step) -> bool {
    false
}

/// Returns whether `step` must fail.
#[cfg(debug_assertions)]
pub(crate) fn fails(step: Step) -> bool {
    use std::sync::OnceLock;
    static FAILING: OnceLock<Vec<Step>> = OnceLock::new();
    FAILING.get_or_init(|| parse(&std::env::var("SCIFS_WITHHELD").unwrap_or_default())).contains(&step)
}

#[cfg(any(debug_assertions, test))]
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
    fn only_listed_steps_fail() {
        assert_eq!(parse(""), []);
        assert_eq!(parse("punch,nonsense"), [Step::Punch]);
    }
}
