//! Fault injection for tests, compiled into debug builds only.
//!
//! `SCIFS_WITHHELD` in the daemon's environment is a comma-separated list of the steps that fail, named in
//! lower case. `punch` fails every time, and `punch:2` only the first two times.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Write-protecting a page in the processes that map it.
    Protect,
    /// Punching a frame out of its memfd, which unmaps it from all processes.
    Punch,
    /// Killing a process from which a page cannot be revoked.
    Kill,
    /// Storing a received or zeroed page in its frame.
    Store,
    /// Storing the kernel's writeback in a frame.
    Writeback,
    /// Collecting the frames of an outgoing message.
    Gather,
    /// Invalidating the page cache.
    Invalidate,
    /// Opening a file for the writeback barrier.
    Barrier,
    /// Writing pages to another node's frames. This is delayed instead of failing: see [`stop_before`].
    Write,
    /// Handling a RELEASE. This is delayed too: see [`delay`].
    Release,
    /// Keeping a dirty page until it is flushed. Omitting this is a bug that the invariant check must catch.
    Keep,
    /// Making the twin of a shared page that processes may write. Omitting this is such a bug too.
    Twin,
}

/// Holds up the calling thread if `step` is listed, as a busy machine would.
pub(crate) fn delay(step: Step) {
    if fails(step) {
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
}

/// Stops the daemon with SIGSTOP if `step` is listed, so that a test can let the step happen much too late.
pub(crate) fn stop_before(step: Step) {
    if fails(step) {
        // Unlike kill(2), this stops the calling thread before it returns. It fails only for an invalid
        // signal.
        let _ = signal_hook::low_level::raise(signal_hook::consts::SIGSTOP);
    }
}

#[cfg(not(debug_assertions))]
pub(crate) fn fails(_: Step) -> bool {
    false
}

/// Returns whether `step` must fail.
#[cfg(debug_assertions)]
pub(crate) fn fails(step: Step) -> bool {
    use parking_lot::Mutex;
    use std::sync::LazyLock;
    static FAILING: LazyLock<Vec<(Step, Mutex<u64>)>> = LazyLock::new(|| {
        let steps = parse(&std::env::var("SCIFS_WITHHELD").unwrap_or_default());
        steps.into_iter().map(|(step, times)| (step, Mutex::new(times))).collect()
    });
    FAILING.iter().filter(|(failing, _)| *failing == step).any(|(_, times)| {
        let mut times = times.lock();
        times.checked_sub(1).inspect(|left| *times = *left).is_some()
    })
}

#[cfg(any(debug_assertions, test))]
fn parse(steps: &str) -> Vec<(Step, u64)> {
    let step = |entry: &str| {
        let (name, times) = entry.split_once(':').unwrap_or((entry, ""));
        let step = match name {
            "protect" => Step::Protect,
            "punch" => Step::Punch,
            "kill" => Step::Kill,
            "store" => Step::Store,
            "writeback" => Step::Writeback,
            "gather" => Step::Gather,
            "invalidate" => Step::Invalidate,
            "barrier" => Step::Barrier,
            "write" => Step::Write,
            "release" => Step::Release,
            "keep" => Step::Keep,
            "twin" => Step::Twin,
            _ => return None,
        };
        Some((step, times.parse().unwrap_or(u64::MAX)))
    };
    steps.split(',').filter_map(step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_steps_fail() {
        assert_eq!(parse(""), []);
        assert_eq!(parse("punch,nonsense,store:2"), [(Step::Punch, u64::MAX), (Step::Store, 2)]);
    }
}
