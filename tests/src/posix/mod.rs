//! A multi-mount file exerciser in the style of fsx. It applies a seeded sequence of operations to one file
//! through different mounts and compares the file with an in-memory model.
//!
//! `steps` generates the sequence and `model` tracks the expected contents. `execute` runs the steps in a
//! worker process, because a wrong file size can raise SIGBUS. `lockstep` divides a sequence among several
//! workers, and `shrink` drives them and minimizes failing sequences.

pub mod execute;
pub mod lockstep;
pub mod model;
pub mod shrink;
pub mod steps;
