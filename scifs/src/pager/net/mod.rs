//! The messages that pagers exchange, and their codecs.

pub(super) mod repair;
pub(super) mod transfer;
pub(super) mod wire;
