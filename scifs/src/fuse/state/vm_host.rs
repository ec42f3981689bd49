//! The file system services that the fast path calls.

use std::sync::{Arc, Weak};

use rustix::io::Errno;

use super::state::{MountState, Pool};
use crate::pager::{File, Pager};
use crate::vm::{Host, SizeCallback};

pub(super) struct VmHost(pub(super) Weak<MountState>);

impl Host for VmHost {
    fn pager(&self) -> Option<Arc<Pager>> {
        let services = self.0.upgrade()?.incarnations.current().ok()?;
        Some(Arc::clone(&services.pager))
    }

    fn query_size(&self, file: &Arc<File>, done: SizeCallback) -> bool {
        let Some(state) = self.0.upgrade() else { return false };
        let file = Arc::clone(file);
        Arc::clone(&state).pools.execute(Pool::Namespace, move || done(current_size(&state, &file)))
    }

    fn mark_written(&self, inode: u64) {
        if let Some(state) = self.0.upgrade() {
            state.mtimes.touch(inode);
        }
    }
}

fn current_size(state: &MountState, file: &File) -> Result<u64, Errno> {
    let services = state.incarnations.current()?;
    if file.is_deleted() { Ok(0) } else { services.metadata.current_size(file.inode()) }
}
