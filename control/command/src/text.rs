//! Formats sizes, counts and file names for people.

use scifs_control::files::Inode;

/// Formats a byte count with a binary unit.
pub fn bytes(count: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count} B") } else { format!("{value:.1} {}", units[unit]) }
}

/// Formats a number and a noun with a regular plural.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub fn file_name(path: Option<&str>, inode: Inode) -> String {
    match path {
        Some(path) => printable(path),
        None => format!("inode {inode} (no accessible path)"),
    }
}

/// Escapes a name that another user chose, if it could control the terminal or reorder the text around it.
pub fn printable(name: &str) -> String {
    let is_unsafe =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if name.contains(is_unsafe) { format!("{name:?}") } else { name.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes_with_binary_units() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(8 << 30), "8.0 GiB");
        assert!(bytes(u64::MAX).ends_with("PiB"));
    }
}
