//! Shows the progress and the result of a checkpoint, for which several commands wait.

use std::time::{Duration, SystemTime};

use indicatif::{HumanBytes, HumanDuration, ProgressBar, ProgressStyle};
use scifs_command::text::count;
use scifs_control::reports::checkpoint::Progress;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) const WAITING_TEMPLATE: &str = "{spinner} {elapsed:>4} {wide_msg}";

const TEMPLATE: &str = "{msg} [{wide_bar}] {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";

pub fn contents(inodes: u64, data_bytes: u64) -> String {
    format!("{} and {} of data", count(inodes, "inode"), HumanBytes(data_bytes))
}

/// Formats a time, given in seconds since the Unix epoch, relative to the present.
pub fn age(time: u64) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{} ago", HumanDuration(now.saturating_sub(Duration::from_secs(time))))
}

/// Runs `work` with a progress bar, which is drawn only on a terminal.
pub fn with_bar<T>(label: &'static str, work: impl FnOnce(&mut dyn FnMut(Progress)) -> T) -> T {
    let bar = ProgressBar::no_length();
    draw(&bar, label, Progress::default());
    if !bar.is_hidden() {
        bar.enable_steady_tick(POLL_INTERVAL);
    }
    let result = work(&mut |progress| draw(&bar, label, progress));
    bar.finish_and_clear();
    result
}

pub(crate) fn draw(bar: &ProgressBar, label: &'static str, progress: Progress) {
    if bar.length() != Some(progress.total) {
        if let Ok(style) =
            ProgressStyle::with_template(if progress.total == 0 { WAITING_TEMPLATE } else { TEMPLATE })
        {
            bar.set_style(style);
        }
        bar.set_length(progress.total);
        bar.set_message(label);
    }
    bar.set_position(progress.done);
}
