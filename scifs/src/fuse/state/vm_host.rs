//! The file system services that the fast path calls.

use std::sync::{Arc, Weak};

use rustix::io::Errno;

use super::mtimes::Mtimes;
use super::pools::{Pool, Pools};
use crate::pager::{File, Pager};
use crate::services::Incarnations;
use crate::vm::{Host, SizeCallback};

pub(super) struct VmHost {
    /// Weak, because the pager of each incarnation owns the fast path.
    pub(super) incarnations: Weak<Incarnations>,
    pub(super) pools: Arc<Pools>,
    pub(super) mtimes: Arc<Mtimes>,
}

impl Host for VmHost {
    fn pager(&self) -> Option<Arc<Pager>> {
        let services = self.incarnations.upgrade()?.current().ok()?;
        Some(Arc::clone(&services.pager))
    }

    fn query_size(&self, file: &Arc<File>, done: SizeCallback) -> bool {
        let Some(incarnations) = self.incarnations.upgrade() else { return false };
        let file = Arc::clone(file);
        self.pools.execute(Pool::Namespace, move || done(current_size(&incarnations, &file)))
    }

    fn mark_written(&self, inode: u64) {
        self.mtimes.touch(inode);
    }
}

fn current_size(incarnations: &Incarnations, file: &File) -> Result<u64, Errno> {
    let services = incarnations.current()?;
    if file.is_deleted() { Ok(0) } else { services.metadata.current_size(file.inode()) }
}
