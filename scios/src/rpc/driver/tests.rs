//! Two-node tests of the RPC driver.

mod calls;
mod faults;
mod nodes;
mod pages;
mod tcp;
mod threads;
