//! Private copies of the arguments of one system call.
//!
//! Only the bytes that the kernel has changed are written back. It thus matters neither in which direction an
//! argument goes, nor whether its copy is too long.

use std::mem::offset_of;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use libc::{iovec, mmsghdr, msghdr};
use rustix::io::{Errno, Result};
use zerocopy::IntoBytes;

use super::table::Parameter;
use crate::cpu::{Call, KICK, bit};
use crate::{memory, procfs};

/// The largest structure, `struct utsname`, has 390 bytes.
const STRUCT_BYTES: usize = 400;
/// This follows each copy, and reveals a call that has written more than its table entry allows.
const CANARY: &[u8] = b"\xa5scifs\x5a\xc3";
const WORD_BYTES: usize = size_of::<usize>();

#[derive(Debug)]
struct Copy {
    address: usize,
    before: Vec<u8>,
    /// What the kernel sees. It is padded with zeros if the original ends early.
    bytes: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct Copies(Vec<Copy>);

impl Copies {
    /// Returns the argument that the kernel gets in place of one of a call.
    pub(super) fn substitute(
        &mut self,
        argument: usize,
        parameter: Parameter,
        call: &Call,
        executable: &Path,
    ) -> Result<usize> {
        let is_nested = matches!(parameter, Parameter::Indirect | Parameter::Messages(_)) && argument != 0;
        if !is_nested && !memory::is_shared(argument) {
            return Ok(argument);
        }
        // The kernel rejects a negative count without looking at the array.
        let count = |index: usize| (call.arguments[index] as i32).max(0) as usize;
        match parameter {
            Parameter::Value => Ok(argument),
            Parameter::Name | Parameter::Path => {
                let text = memory::read_text(argument)?;
                let is_replaced = parameter == Parameter::Path && procfs::names(&text, "exe");
                Ok(self.text(if is_replaced { executable.as_os_str().as_bytes() } else { text.as_bytes() }))
            }
            Parameter::Struct => self.copy(argument, STRUCT_BYTES),
            Parameter::Signals => Ok(self.text((memory::read::<u64>(argument)? & !bit(KICK)).as_bytes())),
            Parameter::Sized(bytes) => self.copy(argument, bytes),
            Parameter::Bytes(index) => self.copy(argument, call.arguments[index]),
            Parameter::Array(index, bytes) => self.copy(argument, count(index) * bytes),
            Parameter::Indirect => {
                let outer = self.0.len();
                let copy = self.copy(argument, 2 * WORD_BYTES)?;
                self.follow(outer, 0, STRUCT_BYTES)?;
                Ok(copy)
            }
            Parameter::Messages(index) => {
                self.messages(argument, index.map_or(1, count).min(libc::UIO_MAXIOV as usize))
            }
        }
    }

    /// Keeps a string that the kernel only reads, and returns its address.
    pub(crate) fn text(&mut self, text: &[u8]) -> usize {
        self.keep(Copy { address: 0, before: Vec::new(), bytes: [text, &[0]].concat() })
    }

    /// Does the same for a list of strings that ends with a null pointer.
    pub(crate) fn texts(&mut self, texts: &[Vec<u8>]) -> usize {
        let mut pointers: Vec<_> = texts.iter().map(|text| self.text(text)).collect();
        pointers.push(0);
        self.text(pointers.as_bytes())
    }

    fn keep(&mut self, mut copy: Copy) -> usize {
        copy.bytes.extend(CANARY);
        let address = copy.bytes.as_mut_ptr() as usize;
        self.0.push(copy);
        address
    }

    fn copy(&mut self, address: usize, length: usize) -> Result<usize> {
        // No call transfers more than this, and the kernel accesses sets of descriptors in whole words.
        let mut bytes = vec![0; length.min(i32::MAX as usize).next_multiple_of(WORD_BYTES)];
        let readable = memory::read_some(address, &mut bytes);
        if readable == 0 && length > 0 {
            return Err(Errno::FAULT);
        }
        Ok(self.keep(Copy { address, before: bytes[..readable].to_vec(), bytes }))
    }

    fn word(&self, index: usize, offset: usize) -> Result<usize> {
        let word = self.0[index].before.get(offset..).and_then(|rest| rest.first_chunk());
        word.map(|word| usize::from_ne_bytes(*word)).ok_or(Errno::FAULT)
    }

    /// Copies the target of a pointer within the copy with an index, and redirects the pointer.
    fn follow(&mut self, index: usize, offset: usize, length: usize) -> Result<()> {
        let address = self.word(index, offset)?;
        if address != 0 && length != 0 {
            let pointer = self.copy(address, length)?.to_ne_bytes();
            let Copy { before, bytes, .. } = &mut self.0[index];
            before[offset..][..WORD_BYTES].copy_from_slice(&pointer);
            bytes[offset..][..WORD_BYTES].copy_from_slice(&pointer);
        }
        Ok(())
    }

    fn messages(&mut self, address: usize, count: usize) -> Result<usize> {
        let headers = self.0.len();
        let copy = self.copy(address, count * size_of::<mmsghdr>())?;
        for start in (0..count).map(|index| index * size_of::<mmsghdr>()) {
            self.follow(headers, start + offset_of!(msghdr, msg_name), STRUCT_BYTES)?;
            let control_bytes = self.word(headers, start + offset_of!(msghdr, msg_controllen))?;
            self.follow(headers, start + offset_of!(msghdr, msg_control), control_bytes)?;
            let pieces =
                self.word(headers, start + offset_of!(msghdr, msg_iovlen))?.min(libc::UIO_MAXIOV as usize);
            let vector = self.0.len();
            self.follow(headers, start + offset_of!(msghdr, msg_iov), pieces * size_of::<iovec>())?;
            if self.0.len() > vector {
                for piece in (0..pieces).map(|index| index * size_of::<iovec>()) {
                    self.follow(vector, piece, self.word(vector, piece + offset_of!(iovec, iov_len))?)?;
                }
            }
        }
        Ok(copy)
    }

    pub(super) fn have_overflowed(&self) -> bool {
        self.0.iter().any(|copy| !copy.bytes.ends_with(CANARY))
    }

    pub(super) fn write_back(&self) -> Result<()> {
        for Copy { address, before, bytes } in
            self.0.iter().filter(|copy| !copy.bytes.starts_with(&copy.before))
        {
            let mut next = 0;
            while let Some(start) = (next..before.len()).find(|index| before[*index] != bytes[*index]) {
                next = (start..before.len())
                    .find(|index| before[*index] == bytes[*index])
                    .unwrap_or(before.len());
                memory::write(address + start, &bytes[start..next])?;
            }
        }
        Ok(())
    }
}
