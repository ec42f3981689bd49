//! End-to-end tests of file semantics on real FUSE mounts.

mod append;
mod futex;
mod ioctls;
mod locks;
mod multi_node;
mod node_failure;
mod out_of_memory;
mod program;
mod single_node;
mod support;
mod truncate;
mod unmount;
