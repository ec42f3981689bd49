//! Moves a process's private mappings into the shared file, and back in a forked child or for paging.
//!
//! Until then the kernel is the only bookkeeper, so this starts from its list of the mappings.

use std::io;
use std::ops::Range;

use rustix::process::Resource;

use super::layout::{Area, areas};
use super::pages::{Original, Pages};
use super::{Mapping, Space};
use crate::cpu::Call;
use crate::memory::page_map::PageMap;
use crate::memory::{self, EXTENT_BYTES, FileError, paging};
use crate::procfs::{self, KernelMapping};
use crate::report::OrFail;

/// The shared file is freed in such steps while its data becomes private again.
const REFILL_STEP_BYTES: usize = 16 << 20;

/// Why the memory stays private. Nothing has changed then.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ShareError {
    #[error("its memory cannot be shared ({0}); it needs /proc and free descriptors, and must be dumpable")]
    Prepare(#[from] io::Error),
    #[error("`ulimit -v` is too low for the file with the program's memory")]
    AddressLimit,
    #[error(transparent)]
    File(#[from] FileError),
}

impl Space {
    pub(crate) fn is_shared(&self) -> bool {
        self.pages.is_some()
    }

    /// Moves the program's private memory to the cluster. The header must be there already.
    pub(crate) fn share(&mut self) -> Result<(), ShareError> {
        debug_assert!(!self.is_shared());
        let shared = memory::shared();
        if !memory::may_have_file_of(shared.bytes()) {
            return Err(FileError::Limit.into());
        }
        if memory::has_low_limit(Resource::As) {
            return Err(ShareError::AddressLimit);
        }
        let mappings = procfs::mappings_with_flags()?;
        let page_map = PageMap::open()?;

        let take_mappings = || {
            let mut pages = Pages::default();
            for range in self.layout.ever_used() {
                for part in shareable_parts(range) {
                    pages.note_protection(part, libc::PROT_NONE);
                }
            }
            for mapping in &mappings {
                for part in shareable_parts(mapping.addresses.clone()) {
                    move_to_file(mapping, part, &page_map, &mut pages)
                        .or_fail("move the memory to the cluster");
                }
            }
            pages
        };
        let empty =
            || paging::hand_over_window(take_mappings, |source, target| _ = shared.store(source, target));
        self.pages = Some(shared.share_program(empty, Pages::apply_protections).map_err(io::Error::from)?);
        Ok(())
    }

    /// Moves the memory back, while threads may be running. The process must be watched, and must have no workers.
    pub(crate) fn unshare(&mut self) {
        let Some(pages) = self.pages.take() else { return };
        memory::shared().unshare_program(|| self.refill(&pages).or_fail("make the memory private again"));
    }

    fn refill(&mut self, pages: &Pages) -> rustix::io::Result<()> {
        let shared = memory::shared();
        pages.restore_originals()?;
        for addresses in shared.program_addresses() {
            let mut freed = addresses.start;
            for range in pages.anonymous(&addresses) {
                Mapping::anonymous(range.len(), libc::PROT_NONE).make_private(&range)?;
                let mut next = range.start;
                while let Some(data) = shared.next_data(next..range.end)? {
                    next = data.end.min(data.start + REFILL_STEP_BYTES);
                    paging::insert(data.start..next, |address, bytes| shared.load(address, bytes));
                    // The cluster may have no room for both copies.
                    if next - freed >= REFILL_STEP_BYTES {
                        shared.zero(freed..next);
                        freed = next;
                    }
                }
            }
            shared.zero(freed..addresses.end);
        }
        pages.apply_protections();
        for (range, advice) in pages.advice_on_forks() {
            paging::change(Call::new(libc::SYS_madvise, &[range.start, range.len(), advice as usize]))?;
        }
        for range in self.layout.unused(&shared.window()) {
            self.unmap(range)?;
        }
        Ok(())
    }

    /// Turns a forked child's copy of the file into ordinary mappings, of which the kernel takes charge.
    pub(crate) fn make_private(&mut self) {
        let Some(pages) = self.pages.take() else { return };
        let withheld = pages.hand_to_kernel().or_fail("give a child its memory");
        for range in withheld.into_iter().chain(self.layout.unused(&memory::shared().window())) {
            self.unmap(range).or_fail("give a child its memory");
        }
        paging::watch_window();
    }
}

fn shareable_parts(range: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    areas(range).into_iter().filter(|(area, _)| *area == Area::Window).map(|(_, part)| part)
}

/// Takes a part of a mapping away from the program, stores its contents, and records it in `pages`.
fn move_to_file(
    mapping: &KernelMapping,
    part: Range<usize>,
    page_map: &PageMap,
    pages: &mut Pages,
) -> io::Result<()> {
    let original = Original::take(&part)?;
    let source = original.addresses();
    let target_of = |address: usize| part.start + (address - source.start);
    pages.note_mapping(part.clone(), mapping);

    let runs = if mapping.is_anonymous { page_map.used(&source)? } else { vec![source.clone()] };
    'runs: for run in runs {
        for start in run.clone().step_by(EXTENT_BYTES) {
            let step = start..run.end.min(start + EXTENT_BYTES);
            let stored = memory::shared().store(step.clone(), target_of(start));
            // The machine may have no room for both copies. This also undoes the program's writes to a file.
            original.release(&step);
            if stored < step.len() {
                // The file ends here, or cannot be read. Such a page must not turn into zeros.
                pages.note_protection(target_of(start + stored)..part.end, libc::PROT_NONE);
                break 'runs;
            }
        }
    }
    if !mapping.is_anonymous {
        pages.adopt(part, original);
    }
    Ok(())
}
