//! Finds SciFS mounts in `/proc/self/mountinfo`. It does not allocate, because sem_post(3) may get here from
//! a signal handler.

use std::ffi::CStr;

use rustix::fs::{Mode, OFlags};
use rustix::io::retry_on_intr;

/// Longer lines are ignored.
const LINE_BYTES_MAX: usize = 2048;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Mount<'line> {
    pub(crate) device: u64,
    pub(crate) path: &'line CStr,
}

/// Calls `visit` with each SciFS mount until it returns a value.
pub(crate) fn find_mount<T>(mut visit: impl FnMut(Mount<'_>) -> Option<T>) -> Option<T> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let table = rustix::fs::open(c"/proc/self/mountinfo", flags, Mode::empty()).ok()?;
    let mut buffer = [0; LINE_BYTES_MAX];
    let mut filled = 0;
    loop {
        let bytes = retry_on_intr(|| rustix::io::read(&table, &mut buffer[filled..])).ok()?;
        if bytes == 0 {
            return None;
        }
        filled += bytes;
        while let Some(end) = buffer[..filled].iter().position(|byte| *byte == b'\n') {
            if let Some(mount) = parse_mount(&mut buffer[..end])
                && let Some(found) = visit(mount)
            {
                return Some(found);
            }
            buffer.copy_within(end + 1..filled, 0);
            filled -= end + 1;
        }
        if filled == LINE_BYTES_MAX {
            // Discard the start of a long line. Its rest lacks the leading fields and does not parse.
            filled = 0;
        }
    }
}

/// Parses a line such as `36 35 0:53 / /a\040b rw shared:7 - fuse.scifs n1:7000 rw`.
fn parse_mount(line: &mut [u8]) -> Option<Mount<'_>> {
    const TYPE: &[u8] = b" - fuse.scifs ";
    if !line.windows(TYPE.len()).any(|window| window == TYPE) {
        return None;
    }
    let mut fields = line.split_inclusive_mut(|byte| *byte == b' ');
    let device = std::str::from_utf8(fields.nth(2)?).ok()?;
    let (major, minor) = device.trim_end().split_once(':')?;
    let device = rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?);
    let path = unescape(fields.nth(1)?)?;
    Some(Mount { device, path })
}

/// Decodes a field in place. Its last byte is the separator, which makes room for the NUL.
fn unescape(field: &mut [u8]) -> Option<&CStr> {
    let mut from = 0;
    let mut to = 0;
    while from + 1 < field.len() {
        if let Some(byte) = octal_escape(&field[from..]) {
            field[to] = byte;
            from += 4;
        } else {
            field[to] = field[from];
            from += 1;
        }
        to += 1;
    }
    *field.get_mut(to)? = 0;
    CStr::from_bytes_until_nul(field).ok()
}

/// Decodes a backslash and three octal digits at the start of `text`.
fn octal_escape(text: &[u8]) -> Option<u8> {
    let digits = text.strip_prefix(b"\\")?.get(..3)?;
    u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scifs_mounts_are_parsed_from_mountinfo() {
        let parse = |line: &str| {
            parse_mount(&mut line.as_bytes().to_vec()).map(|mount| (mount.device, mount.path.to_owned()))
        };
        let escaped = r"129 29 0:53 / /a\040b\134c\9 rw,nosuid shared:7 - fuse.scifs n1 rw";
        assert_eq!(parse(escaped), Some((53, cr"/a b\c\9".to_owned())));
        assert_eq!(parse("131 29 0:60 / /sshfs rw - fuse.sshfs n1 rw"), None);
        assert_eq!(parse("rest of a long line - fuse.scifs n1 rw"), None);
    }
}
