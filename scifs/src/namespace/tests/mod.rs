//! State machine tests for behaviour that the differential test against tmpfs cannot cover.

use super::*;

mod cuts;
mod delegations;
mod files;
mod leases;
mod orphans;
mod properties;
mod replicas;
mod snapshots;
mod wire;
mod witnesses;

/// A two-member namespace with a log index and the events of the last command.
struct Log {
    namespace: Namespace,
    index: u64,
    events: Vec<Event>,
}

const START: i64 = 1000;

impl Log {
    fn new() -> Self {
        let now = Time { seconds: START, nanos: 0 };
        let mut namespace = Namespace::new(&RootAttrs { uid: 0, gid: 0, mode: 0o755, now });
        assert!(namespace.set_members([1, 2].into()).is_empty());
        Self { namespace, index: 0, events: Vec::new() }
    }

    /// Returns the timestamp for the next command.
    fn now(&self) -> Time {
        Time { seconds: START + 1 + self.index as i64, nanos: 0 }
    }

    fn run(&mut self, command: &Command) -> Result<CommandResult, FsError> {
        self.index += 1;
        let before = self.namespace.clone();
        let done = self.namespace.apply(self.index, command);
        if done.result.is_err() {
            assert!(done.events.is_empty(), "failed command emitted events");
            self.namespace.applied = before.applied;
            assert_eq!(self.namespace, before, "failed command changed the state: {command:?}");
            self.namespace.applied = self.index;
        }
        self.events = done.events;
        done.result
    }

    fn attr(&mut self, command: &Command) -> Attr {
        match self.run(command) {
            Ok(CommandResult::Attr(attr)) => attr,
            other => panic!("{command:?}: {other:?}"),
        }
    }

    fn create_in(&mut self, parent: Inode, name: &str, kind: NewInode) -> Inode {
        let name = name.into();
        let now = self.now();
        self.attr(&Command::Create { parent, name, kind, mode: 0o644, uid: 1, gid: 1, now }).inode
    }

    fn file(&mut self, name: &str) -> Inode {
        self.create_in(ROOT, name, empty_file())
    }

    fn resize(&mut self, inode: Inode, size: u64) -> Result<CommandResult, FsError> {
        let changes = AttrChanges { size: Some(size), ..AttrChanges::default() };
        let now = self.now();
        self.run(&Command::SetAttr { inode, changes, now })
    }

    fn unlink(&mut self, name: &str) -> Result<CommandResult, FsError> {
        let name = name.into();
        let now = self.now();
        self.run(&Command::Unlink { parent: ROOT, name, now })
    }

    fn set_xattr(&mut self, inode: Inode, name: &[u8], value: &[u8]) -> Result<CommandResult, FsError> {
        let name = name.to_vec();
        let value = value.to_vec();
        let now = self.now();
        self.run(&Command::SetXattr { inode, name, value, mode: XattrMode::Either, now })
    }

    fn get_attr(&self, inode: Inode) -> Result<Attr, FsError> {
        match self.namespace.query(&Query::GetAttr { inode })? {
            QueryResult::Attr(attr) => Ok(attr),
            other => panic!("{other:?}"),
        }
    }

    fn info(&self, inode: Inode) -> FileInfo {
        match self.namespace.query(&Query::File { inode }) {
            Ok(QueryResult::File(info)) => info,
            other => panic!("{other:?}"),
        }
    }
}

fn empty_file() -> NewInode {
    NewInode::File {
        consistency: Consistency::Strict,
        address: None,
        size: 0,
        delegate: None,
        replicas: 1,
        rollback: Rollback::Pages,
    }
}

fn layout_of(pieces: &[(u32, u32)]) -> Layout {
    let piece = |&(first_page, generation): &(u32, u32)| Piece { first_page, generation };
    Layout::new(&pieces.iter().map(piece).collect::<Vec<_>>())
}
