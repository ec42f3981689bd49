//! Progress indicators for long operations. They are drawn only on a terminal and vanish when dropped.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Shows `message` with a spinner and the elapsed time.
pub(crate) fn spinner(message: String) -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {elapsed:>4} {wide_msg}").expect("a valid template");
    let bar = ProgressBar::new_spinner().with_style(style).with_message(message);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// Shows a [`spinner`] on a terminal, and prints `message` once anywhere else.
pub(crate) fn announce(message: String) -> ProgressBar {
    let bar = spinner(message);
    if bar.is_hidden() {
        eprintln!("{} ...", bar.message());
    }
    bar
}
