//! What `scifs heap` must know about the objects of the JVM adapter; see `jvm-adapter/DESIGN.md`.

use std::ops::Range;

use scifs_heap::{Conventions, Fixups, Type};

/// The part of an object's header that leads to the parking pages of the threads that wait on its monitor.
const WAITERS: Range<usize> = 20..24;
const PARKING_PAGE_BYTES: usize = 4096;

#[derive(Debug)]
pub(super) struct Java;

pub(super) fn is_java(of: &Type) -> bool {
    of.name.starts_with("java ")
}

/// Returns the class in the name of a type, which is `java KIND FINGERPRINT CLASS`, or else the kind.
pub(super) fn class_of(of: &Type) -> &str {
    let mut words = of.name.splitn(4, ' ').skip(1);
    let kind = words.next().unwrap_or_default();
    words.nth(1).filter(|class| !class.is_empty()).unwrap_or(kind)
}

/// Finds a field in a description, which has the class and then a line `OFFSET BYTES NAME` for each field.
fn offset_of(description: &str, class: &str, field: &str) -> Option<usize> {
    let mut lines = description.strip_prefix(class)?.strip_prefix('\n')?.lines();
    lines.find(|line| line.rsplit(' ').next() == Some(field))?.split(' ').next()?.parse().ok()
}

impl Conventions for Java {
    fn fixups(&self, of: &Type, description: &str) -> Fixups {
        let mut fixups = Fixups::default();
        if !is_java(of) {
            return fixups;
        }
        fixups.cleared.push(WAITERS);
        if of.name.starts_with("java INSTANCE ") {
            let page = offset_of(description, "scifs.jvm.job.ThreadState", "page");
            fixups.cleared.extend(page.map(|offset| offset..offset + 8));
            // The memory of a direct buffer.
            fixups.pointers.extend(offset_of(description, "scifs.jvm.gateway.Memory", "address"));
        }
        fixups
    }

    /// JVMs never free the pages on which their threads park, and allocate nothing else manually.
    fn is_leftover(&self, types: &[&Type], bytes: usize) -> bool {
        bytes == PARKING_PAGE_BYTES && types.iter().any(|of| is_java(of))
    }
}
