//! The vocabulary in which the tables describe the arguments of a system call.

use rustix::io::Errno;
use zerocopy::{FromBytes, IntoBytes};

use crate::memory;

/// The parameters of a call, up to its last pointer.
pub(super) type Description = Result<Vec<Parameter>, Unsupported>;

/// A call, or a command of one, that no table describes.
#[derive(Debug)]
pub(super) struct Unsupported {
    pub(super) name: String,
    /// What a kernel that lacks it would return.
    pub(super) errno: Errno,
}

pub(super) fn unsupported<T>(name: String, errno: Errno) -> Result<T, Unsupported> {
    Err(Unsupported { name, errno })
}

#[derive(Debug)]
pub(super) enum Parameter {
    /// An integer, or an address that the kernel does not follow.
    Value,
    /// An integer that the kernel gets in place of the program's.
    Replaced(usize),
    /// A string, of which the kernel reads at most `PATH_MAX` bytes.
    Text,
    /// A path whose last symbolic link is followed, so that it may be `/proc/self/exe`.
    Path,
    /// A set of signals that the kernel accepts, or that replaces the mask during the call.
    Signals,
    /// Memory without pointers.
    Flat(Region),
    /// An output that has a length in an `int`. The kernel replaces that by the length of its answer.
    Counted { length: Length, element_bytes: usize, limit: usize, is_read: bool },
    /// A structure that has a pointer at an offset.
    Nested { outer: Region, offset: usize, inner: Box<Parameter> },
    /// Data for or from the descriptor in the first argument. The next argument is its length.
    Data(Flow),
    /// The same in an array of `struct iovec`. The next argument is their number.
    Vector(Flow),
    /// The same in a `struct msghdr`.
    Message(Flow),
    /// The same in an array of `struct mmsghdr`. The next argument is their number.
    Messages(Flow),
}

/// The place of the length of a [`Parameter::Counted`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Length {
    /// The argument with this index points to it. Its own parameter is left out, or is a value.
    Argument(usize),
    /// It is at this offset of the enclosing structure.
    Field(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Flow {
    Write {
        /// The flags of the call forbid it to block, whatever the mode of the descriptor.
        is_nonblocking: bool,
    },
    Read {
        /// The result may count bytes that the kernel has not stored, as with `MSG_TRUNC` on a TCP socket.
        may_discard: bool,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Region {
    pub(super) bytes: usize,
    /// The kernel never accesses more than this, so a wrong length does not fetch the memory that follows.
    pub(super) limit: usize,
    pub(super) is_read: bool,
    /// The kernel must itself fault where the memory is not writable, because it then undoes the call.
    pub(super) is_checked: bool,
    pub(super) written: Written,
}

/// When the kernel writes a region, and how much of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    Never,
    OnSuccess,
    OnPositiveResult,
    /// The remaining time of a sleep, after `EINTR`.
    OnInterruption,
    /// A header, and as many elements as the call returns.
    ByResult {
        header_bytes: usize,
        element_bytes: usize,
    },
    /// On success, and with those errors with which the kernel has changed it.
    Updated,
    /// Only if the kernel has changed it. The kernel tolerates read-only memory here.
    IfChanged,
    /// The field `revents` of each `struct pollfd`, on success and after `EINTR`.
    Events,
}

impl Region {
    fn new(bytes: usize, is_read: bool, written: Written) -> Self {
        Self { bytes, limit: usize::MAX, is_read, is_checked: false, written }
    }

    pub(super) fn input(bytes: usize) -> Self {
        Self::new(bytes, true, Written::Never)
    }

    pub(super) fn output(bytes: usize) -> Self {
        Self::new(bytes, false, Written::OnSuccess)
    }

    pub(super) fn update(bytes: usize) -> Self {
        Self::new(bytes, true, Written::Updated)
    }

    /// Describes an output array of which the call returns the number of elements used.
    pub(super) fn results(count: usize, element_bytes: usize) -> Self {
        let written = Written::ByResult { header_bytes: 0, element_bytes };
        Self::new(count.saturating_mul(element_bytes), false, written).checked()
    }

    pub(super) fn at_most(self, limit: usize) -> Self {
        Self { limit, ..self }
    }

    pub(super) fn checked(self) -> Self {
        Self { is_checked: true, ..self }
    }

    pub(super) fn written(self, written: Written) -> Self {
        Self { written, ..self }
    }

    pub(super) fn pointing(self, offset: usize, inner: Parameter) -> Parameter {
        Parameter::Nested { outer: self, offset, inner: Box::new(inner) }
    }
}

pub(super) fn input<T>() -> Parameter {
    Parameter::Flat(Region::input(size_of::<T>()))
}

pub(super) fn output<T>() -> Parameter {
    Parameter::Flat(Region::output(size_of::<T>()))
}

pub(super) fn update<T>() -> Parameter {
    Parameter::Flat(Region::update(size_of::<T>()))
}

pub(super) fn input_bytes(bytes: usize, limit: usize) -> Parameter {
    Parameter::Flat(Region::input(bytes).at_most(limit))
}

/// Describes an output buffer of which the call returns the number of bytes used.
pub(super) fn result_bytes(bytes: usize) -> Parameter {
    Parameter::Flat(Region::results(bytes, 1))
}

/// Converts an argument of the type `int` into a count. The kernel rejects a negative one before any access.
pub(super) fn int(argument: usize) -> usize {
    (argument as i32).max(0) as usize
}

pub(super) fn unsigned(argument: usize) -> usize {
    argument as u32 as usize
}

/// Reads the field that determines the size of a structure. If that fails, the kernel will fail there too.
pub(super) fn peek<T: FromBytes + IntoBytes>(structure: usize, offset: usize) -> T {
    memory::read(structure.wrapping_add(offset)).unwrap_or_else(|_| T::new_zeroed())
}
