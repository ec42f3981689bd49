//! Replaces the pointers of one system call by private copies, and writes the kernel's answers back.

use std::mem::offset_of;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use libc::{iovec, mmsghdr, msghdr, pollfd, sockaddr_storage};
use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;
use zerocopy::{FromBytes, IntoBytes};

use super::mirror::{Allocator, Buffer, Mirror};
use super::pace::{Pace, STEP_BYTES, Write};
use super::parameter::{Flow, Length, Parameter, Region, Written, int, unsigned};
use crate::cpu::{Call, KICK, bit};
use crate::memory::{self, KERNEL_ADDRESS, paging};
use crate::procfs;

/// The kernel's limit for one read or write.
const TRANSFER_BYTES_MAX: usize = 0x7fff_f000;
/// The kernel rejects data that extends beyond this address without looking at it.
const USER_END: usize = (1 << 47) - PAGE_BYTES;
const PIECES_MAX: usize = libc::UIO_MAXIOV as usize;
/// This is far more than `net.core.optmem_max` usually allows.
const CONTROL_BYTES_MAX: usize = 1 << 20;
const INT_BYTES: usize = size_of::<i32>();
const WORD_BYTES: usize = size_of::<usize>();

/// Strings that the kernel only reads.
#[derive(Debug, Default)]
pub(crate) struct Copies(Vec<Vec<u8>>);

impl Copies {
    /// Keeps a string, and returns its address.
    pub(crate) fn text(&mut self, text: &[u8]) -> usize {
        let copy = [text, &[0]].concat();
        let address = copy.as_ptr() as usize;
        self.0.push(copy);
        address
    }

    /// Does the same for a list of strings that ends with a null pointer.
    pub(crate) fn texts(&mut self, texts: &[Vec<u8>]) -> usize {
        let mut pointers: Vec<_> = texts.iter().map(|text| self.text(text)).collect();
        pointers.push(0);
        self.text(pointers.as_bytes())
    }
}

struct Copy {
    /// The address in the program.
    address: usize,
    mirror: Mirror,
    /// What the program has passed, if the kernel may update it.
    before: Vec<u8>,
    /// The offset of a pointer that the program must get back as it was.
    pointer: Option<usize>,
}

/// A place in the copy with an index.
#[derive(Clone, Copy)]
struct Field {
    copy: usize,
    offset: usize,
}

impl Field {
    fn plus(self, offset: usize) -> Self {
        Self { offset: self.offset + offset, ..self }
    }
}

/// The part of a copy that the kernel writes.
enum Extent {
    Described(Written),
    /// These bytes, on success.
    Fixed(Range<usize>),
    /// As many elements as the kernel leaves in an `int`.
    Counted {
        length: Field,
        element_bytes: usize,
    },
    /// What remains of the data after the earlier pieces. The total is in a field, or else is the result.
    Piece {
        skipped: usize,
        total: Option<Field>,
    },
}

struct Output {
    copy: usize,
    extent: Extent,
    /// The index of its `struct mmsghdr`. The kernel uses only as many of those as it returns.
    message: Option<usize>,
}

/// One system call, from the copying of its arguments to the writing of its answers.
pub(super) struct Invocation<'a> {
    original: Call,
    /// What the kernel gets.
    call: Call,
    executable: &'a Path,
    allocator: Allocator,
    texts: Copies,
    copies: Vec<Copy>,
    outputs: Vec<Output>,
    /// The index of the `struct mmsghdr` that is being copied.
    message: Option<usize>,
    pace: Pace,
}

/// Returns whether the kernel cannot use the program's own memory.
fn needs_copy(address: usize, bytes: usize) -> bool {
    let end = address.saturating_add(bytes.max(1));
    address != 0
        && (memory::is_shareable(address)
            || memory::is_shareable(end - 1)
            || paging::has_outlier(&(address..end)))
}

impl<'a> Invocation<'a> {
    pub(super) fn new(call: Call, executable: &'a Path) -> Self {
        Self {
            original: call,
            call,
            executable,
            allocator: Allocator::default(),
            texts: Copies::default(),
            copies: Vec::new(),
            outputs: Vec::new(),
            message: None,
            pace: Pace::default(),
        }
    }

    /// Makes the call even if a signal has arrived.
    pub(super) fn uninterruptibly(self) -> Self {
        Self { pace: Pace::Uninterruptible, ..self }
    }

    pub(super) fn make(mut self, parameters: &[Parameter], buffer: &mut Buffer) -> Result<usize> {
        self.allocator.spare = std::mem::take(buffer);
        self.substitute_arguments(parameters)?;
        let result = self.pace.make(self.call);
        let written = self.write_back(result);
        *buffer = self.allocator.spare;
        for copy in self.copies {
            buffer.recycle(copy.mirror);
        }
        written.and(result)
    }

    pub(super) fn substitute_arguments(&mut self, parameters: &[Parameter]) -> Result<()> {
        for (index, parameter) in parameters.iter().enumerate() {
            self.substitute_argument(index, parameter)?;
        }
        Ok(())
    }

    fn substitute_argument(&mut self, index: usize, parameter: &Parameter) -> Result<()> {
        let address = self.original.arguments[index];
        let count = self.original.arguments.get(index + 1).copied().unwrap_or(0);
        self.call.arguments[index] = match *parameter {
            Parameter::Value => return Ok(()),
            Parameter::Data(flow) => {
                let mut pieces = [[address, count]];
                self.pieces(&mut pieces, flow, None)?;
                let [[address, bytes]] = pieces;
                self.call.arguments[index + 1] = bytes;
                address
            }
            Parameter::Vector(flow) => self.vector(address, unsigned(count), flow, None)?,
            Parameter::Message(flow) => self.messages(address, None, flow)?,
            Parameter::Messages(flow) => {
                self.messages(address, Some(unsigned(count).min(PIECES_MAX)), flow)?
            }
            _ => self.substitute(address, parameter, None)?,
        };
        Ok(())
    }

    /// Returns what the kernel gets in place of an argument, or of a pointer within the copy `outer`.
    fn substitute(&mut self, address: usize, parameter: &Parameter, outer: Option<usize>) -> Result<usize> {
        match *parameter {
            Parameter::Replaced(value) => Ok(value),
            Parameter::Counted { length, element_bytes, limit, is_read } => {
                let length = match length {
                    Length::Field(offset) => Field { copy: outer.expect("a field has a structure"), offset },
                    Length::Argument(index) => self.length_argument(index)?,
                };
                self.counted(address, length, element_bytes, limit, is_read)
            }
            _ if address == 0 => Ok(0),
            Parameter::Text | Parameter::Path => match memory::read_text(address) {
                Ok(path) if matches!(parameter, Parameter::Path) && procfs::names(&path, "exe") => {
                    Ok(self.texts.text(self.executable.as_os_str().as_bytes()))
                }
                Ok(text) => Ok(self.texts.text(text.as_bytes())),
                // The kernel may find the string too long, or have enough of it, before it faults.
                Err(_) => self.flat(address, Region::input(libc::PATH_MAX as usize)),
            },
            Parameter::Signals => {
                let set = Field { copy: self.copy(address, Region::input(size_of::<u64>()))?, offset: 0 };
                if let Some(signals) = self.get::<u64>(set) {
                    self.set(set, (signals & !bit(KICK)) as usize);
                }
                Ok(self.address_of(set.copy))
            }
            Parameter::Flat(region) => self.flat(address, region),
            Parameter::Nested { outer, offset, ref inner } => {
                let pointer = Field { copy: self.copy(address, outer)?, offset };
                if let Some(target) = self.get(pointer) {
                    let target = self.substitute(target, inner, Some(pointer.copy))?;
                    self.set(pointer, target);
                    self.copies[pointer.copy].pointer = Some(offset);
                }
                Ok(self.address_of(pointer.copy))
            }
            _ => unreachable!("{parameter:?} describes only an argument"),
        }
    }

    /// Returns `None` for a field that is not accessible. The kernel will fault on it too.
    fn get<T: FromBytes>(&self, field: Field) -> Option<T> {
        let (value, _) = T::read_from_prefix(self.copies[field.copy].mirror.get(field.offset..)?).ok()?;
        Some(value)
    }

    fn set(&mut self, field: Field, word: usize) {
        self.copies[field.copy].mirror[field.offset..][..WORD_BYTES].copy_from_slice(word.as_bytes());
    }

    fn address_of(&mut self, copy: usize) -> usize {
        self.copies[copy].mirror.address()
    }

    fn expect(&mut self, copy: usize, extent: Extent) {
        self.outputs.push(Output { copy, extent, message: self.message });
    }

    /// Copies a region wherever it is, and returns the index of the copy.
    fn copy(&mut self, address: usize, region: Region) -> Result<usize> {
        let wanted = region.bytes.min(region.limit);
        let accessible = if region.is_checked {
            memory::writable_bytes(address, wanted)
        } else if region.is_read {
            memory::readable_bytes(address, wanted)
        } else {
            wanted
        };
        let mut mirror = self.allocator.allocate(address, region.bytes, accessible)?;
        if region.is_read {
            for (index, step) in mirror.chunks_mut(STEP_BYTES).enumerate() {
                self.pace.give_way()?;
                memory::read_bytes(address + index * STEP_BYTES, step)?;
            }
        }
        let is_compared = matches!(region.written, Written::Updated | Written::IfChanged);
        let before = if is_compared { mirror.to_vec() } else { Vec::new() };
        let copy = self.copies.len();
        self.copies.push(Copy { address, mirror, before, pointer: None });
        if region.written != Written::Never {
            self.expect(copy, Extent::Described(region.written));
        }
        Ok(copy)
    }

    fn flat(&mut self, address: usize, region: Region) -> Result<usize> {
        if !needs_copy(address, region.bytes) {
            return Ok(address);
        }
        let copy = self.copy(address, region)?;
        Ok(self.address_of(copy))
    }

    /// Substitutes an output whose extent depends on other arguments.
    fn output(&mut self, address: usize, region: Region, extent: Extent) -> Result<usize> {
        if !needs_copy(address, region.bytes) {
            return Ok(address);
        }
        let copy = self.copy(address, region.written(Written::Never))?;
        self.expect(copy, extent);
        Ok(self.address_of(copy))
    }

    /// Substitutes an argument that points to a length.
    fn length_argument(&mut self, index: usize) -> Result<Field> {
        let address = self.original.arguments[index];
        let copy = self.copy(address, Region::update(INT_BYTES))?;
        if address != 0 {
            self.call.arguments[index] = self.address_of(copy);
        }
        Ok(Field { copy, offset: 0 })
    }

    fn counted(
        &mut self,
        address: usize,
        length: Field,
        element_bytes: usize,
        limit: usize,
        is_read: bool,
    ) -> Result<usize> {
        let bytes = int(self.get::<u32>(length).unwrap_or(0) as usize) * element_bytes;
        let region = if is_read { Region::input(bytes) } else { Region::output(bytes).checked() };
        self.output(address, region.at_most(limit), Extent::Counted { length, element_bytes })
    }

    /// Substitutes the address and the length of each piece of the data of a read or a write.
    fn pieces(&mut self, pieces: &mut [[usize; 2]], flow: Flow, total: Option<Field>) -> Result<()> {
        if pieces.iter().any(|[address, bytes]| address.saturating_add(*bytes) > USER_END) {
            for [address, _] in pieces {
                *address = KERNEL_ADDRESS;
            }
            return Ok(());
        }
        let mut room = pieces.iter().map(|[_, bytes]| bytes).sum::<usize>().min(TRANSFER_BYTES_MAX);
        // The kernel would go on to the next message after one that has been shortened here.
        if let Flow::Write { is_nonblocking } = flow
            && self.message.is_none()
            && !matches!(self.pace, Pace::Uninterruptible)
        {
            let write = Write { file: self.original.arguments[0], bytes: room };
            (self.pace, room) = Pace::choose(write, is_nonblocking);
        }
        let mut skipped = 0;
        for [address, bytes] in pieces {
            *bytes = (room - skipped).min(*bytes);
            *address = match flow {
                Flow::Write { .. } => self.flat(*address, Region::input(*bytes))?,
                Flow::Read { may_discard } => {
                    let region = Region { is_read: may_discard, ..Region::output(*bytes).checked() };
                    self.output(*address, region, Extent::Piece { skipped, total })?
                }
            };
            skipped += *bytes;
        }
        Ok(())
    }

    fn vector(&mut self, address: usize, count: usize, flow: Flow, total: Option<Field>) -> Result<usize> {
        // The kernel rejects too many pieces before it reads them, and reads them all before it uses any.
        let bytes = if count > PIECES_MAX { 0 } else { count * size_of::<iovec>() };
        let copy = self.copy(address, Region::input(bytes))?;
        if self.copies[copy].mirror.len() == bytes {
            let mut pieces = vec![[0; 2]; bytes / size_of::<iovec>()];
            pieces.as_mut_bytes().copy_from_slice(&self.copies[copy].mirror);
            self.pieces(&mut pieces, flow, total)?;
            self.copies[copy].mirror.copy_from_slice(pieces.as_bytes());
        }
        Ok(self.address_of(copy))
    }

    /// Substitutes an array of `struct mmsghdr`, or one `struct msghdr` if there is no count.
    fn messages(&mut self, address: usize, count: Option<usize>, flow: Flow) -> Result<usize> {
        let bytes = count.map_or(size_of::<msghdr>(), |count| count * size_of::<mmsghdr>());
        let copy = self.copy(address, Region::input(bytes))?;
        for index in 0..count.unwrap_or(1) {
            let header = Field { copy, offset: index * size_of::<mmsghdr>() };
            if header.offset + size_of::<msghdr>() > self.copies[copy].mirror.len() {
                break;
            }
            self.message = count.and(Some(index));
            let total = count.and(Some(header.plus(offset_of!(mmsghdr, msg_len))));
            self.header(header, flow, total)?;
        }
        self.message = None;
        Ok(self.address_of(copy))
    }

    /// Substitutes the pointers of an accessible `struct msghdr`.
    fn header(&mut self, header: Field, flow: Flow, total: Option<Field>) -> Result<()> {
        let name = header.plus(offset_of!(msghdr, msg_name));
        let name_length = header.plus(offset_of!(msghdr, msg_namelen));
        let vector = header.plus(offset_of!(msghdr, msg_iov));
        let control = header.plus(offset_of!(msghdr, msg_control));
        let control_length = header.plus(offset_of!(msghdr, msg_controllen));
        let flags = header.plus(offset_of!(msghdr, msg_flags));
        let word = |field| self.get::<usize>(field).expect("the header is accessible");
        let (name_address, name_bytes) =
            (word(name), int(word(name_length)).min(size_of::<sockaddr_storage>()));
        let control_address = word(control);
        let control_bytes = word(control_length);
        let vector_address = word(vector);
        let pieces = word(header.plus(offset_of!(msghdr, msg_iovlen)));

        let mut answers = Vec::from_iter(total.map(|total| (total, INT_BYTES)));
        let (name_copy, control_copy) = if matches!(flow, Flow::Write { .. }) {
            let region = Region::input(control_bytes).at_most(CONTROL_BYTES_MAX);
            (self.flat(name_address, Region::input(name_bytes))?, self.flat(control_address, region)?)
        } else {
            answers.extend([(name_length, INT_BYTES), (control_length, WORD_BYTES), (flags, INT_BYTES)]);
            let region = Region::output(control_bytes).checked().at_most(CONTROL_BYTES_MAX);
            let extent = |length| Extent::Counted { length, element_bytes: 1 };
            (
                self.output(name_address, Region::output(name_bytes), extent(name_length))?,
                self.output(control_address, region, extent(control_length))?,
            )
        };
        let vector_copy = self.vector(vector_address, pieces, flow, total)?;
        self.set(name, name_copy);
        self.set(control, control_copy);
        self.set(vector, vector_copy);
        for (field, bytes) in answers {
            self.expect(field.copy, Extent::Fixed(field.offset..field.offset + bytes));
        }
        Ok(())
    }

    fn write_back(&mut self, result: Result<usize>) -> Result<()> {
        for Copy { mirror, before, pointer, .. } in &mut self.copies {
            if let Some(offset) = *pointer
                && let Some(original) = before.get(offset..offset + WORD_BYTES)
            {
                mirror[offset..][..WORD_BYTES].copy_from_slice(original);
            }
        }
        for Output { copy, extent, message } in &self.outputs {
            if message.is_some_and(|index| index >= result.unwrap_or(0)) {
                continue;
            }
            let copy = &self.copies[*copy];
            let count = |field| self.get::<u32>(field).unwrap_or(0) as usize;
            match (extent, result) {
                (Extent::Described(written), _) => copy.write_described(*written, result)?,
                (_, Err(_)) => {}
                (Extent::Fixed(range), Ok(_)) => copy.write(range.clone())?,
                (Extent::Counted { length, element_bytes }, Ok(_)) => {
                    copy.write(0..count(*length) * element_bytes)?;
                }
                (Extent::Piece { skipped, total }, Ok(bytes)) => {
                    copy.write(0..total.map_or(bytes, count).saturating_sub(*skipped))?;
                }
            }
        }
        Ok(())
    }
}

impl Copy {
    /// Writes a range back. The kernel may report more than there was room for.
    fn write(&self, range: Range<usize>) -> Result<()> {
        match self.mirror.get(range.start..range.end.min(self.mirror.len())) {
            None | Some([]) => Ok(()),
            Some(bytes) => memory::write(self.address + range.start, bytes),
        }
    }

    fn write_described(&self, written: Written, result: Result<usize>) -> Result<()> {
        let all = 0..self.mirror.len();
        match (written, result) {
            (Written::OnSuccess | Written::Updated, Ok(_))
            | (Written::OnPositiveResult, Ok(1..))
            | (Written::OnInterruption, Err(Errno::INTR)) => self.write(all),
            (Written::ByResult { header_bytes, element_bytes }, Ok(count)) => {
                self.write(0..header_bytes + count * element_bytes)
            }
            // The result stands even if the memory is read-only.
            (Written::Updated | Written::IfChanged, _) if *self.mirror != self.before => {
                self.write(all).or(Ok(()))
            }
            // Another thread may be changing the other fields, for the next call.
            (Written::Events, Ok(_) | Err(Errno::INTR)) => {
                for start in all.step_by(size_of::<pollfd>()) {
                    self.write(start + offset_of!(pollfd, revents)..start + size_of::<pollfd>())?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
