//! Looks up memfd mappings in `/proc/PID/maps`, for changes that userfaultfd does not report.

use std::io::{BufRead, BufReader};
use std::os::fd::BorrowedFd;

use scifs_abi::{MEMFD_START, MemfdId};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mapping {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The offset of `start` in the SciFS file.
    pub(crate) offset: u64,
    memfd: MemfdId,
}

/// Finds the memfd mapping that contains `address` in the thread's address space.
pub(crate) fn find(thread: u32, address: u64) -> Option<Mapping> {
    let file = std::fs::File::open(format!("/proc/{thread}/maps")).ok()?;
    find_in(BufReader::new(file), address)
}

fn find_in(maps: impl BufRead, address: u64) -> Option<Mapping> {
    // The names of other mapped files need not be UTF-8.
    let lines = maps.split(b'\n').map_while(Result::ok);
    let mut mappings = lines.filter_map(|line| parse(str::from_utf8(&line).ok()?));
    mappings.find(|found| (found.start..found.end).contains(&address))
}

/// Returns whether the mapping is backed by this memfd.
pub(crate) fn is_backed_by(mapping: &Mapping, file: BorrowedFd<'_>) -> bool {
    MemfdId::of(file) == Ok(mapping.memfd)
}

fn parse(line: &str) -> Option<Mapping> {
    let mut fields = line.split_ascii_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let offset = fields.nth(1)?;
    let memfd = MemfdId::of_mapping(line)?;
    let hex = |text| u64::from_str_radix(text, 16).ok();
    let offset = hex(offset)?.checked_sub(MEMFD_START)?;
    Some(Mapping { start: hex(start)?, end: hex(end)?, offset, memfd })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_not_utf8_hides_no_later_mapping() {
        let maps = b"1000-2000 r--p 00000000 08:01 99 /caf\xe9\n\
                     3000-4000 rw-s 00002000 00:01 1234 /memfd:scifs-7 (deleted)\n";
        assert_eq!(find_in(&maps[..], 0x3800).map(|found| found.start), Some(0x3000));
    }

    #[test]
    fn only_memfd_mappings_are_parsed() {
        let line = "200000000000-200000003000 rw-s 00002000 00:01 1234   /memfd:scifs-7 (deleted)";
        let memfd = MemfdId::of_mapping(line).unwrap();
        let found = Mapping { start: 0x2000_0000_0000, end: 0x2000_0000_3000, offset: 0x1000, memfd };
        assert_eq!(parse(line), Some(found));
        assert_eq!(parse("7f00-7f01 r--p 00000000 08:01 99   /usr/lib/libc.so.6"), None);
        assert_eq!(parse("nonsense"), None);
    }
}
