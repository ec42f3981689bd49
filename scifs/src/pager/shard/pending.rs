//! The faults that a shard has submitted to its engine, and the requests that wait for them.

use std::sync::Arc;

use super::tokens::TokenSlab;
use crate::coherence::Token;
use crate::pager::request::{Access, PageRequest};

/// Maps tokens to requests. A speculative fault has a token but no request.
#[derive(Default)]
pub(super) struct PendingFaults(TokenSlab<Option<PageRequest>>);

/// One page of a direct access.
pub(super) struct PendingAccess {
    pub(super) token: Token,
    pub(super) access: Arc<Access>,
    pub(super) index: u32,
}

impl PendingFaults {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, request: PageRequest) -> Token {
        self.0.put(Some(request))
    }

    pub(super) fn insert_speculative(&mut self) -> Token {
        self.0.put(None)
    }

    /// Removes a fault, and returns the request that was waiting for it.
    pub(super) fn take(&mut self, token: Token) -> Option<PageRequest> {
        self.0.take(token).flatten()
    }

    /// Records that a page fault could not be served from local state. Returns false if no page fault waits
    /// for the token.
    pub(super) fn mark_remote(&mut self, token: Token) -> bool {
        match self.0.get_mut(token) {
            Some(Some(PageRequest::Cache(fault))) => fault.local = false,
            Some(Some(PageRequest::Process(fault))) => fault.local = false,
            _ => return false,
        }
        true
    }

    pub(super) fn accesses(&self) -> Vec<PendingAccess> {
        let mut accesses = Vec::new();
        for (token, request) in self.0.iter() {
            if let Some(PageRequest::Access(access, index)) = request {
                accesses.push(PendingAccess { token, access: Arc::clone(access), index: *index });
            }
        }
        accesses
    }

    pub(super) fn take_all(&mut self) -> Vec<PageRequest> {
        self.0.extract(|_| true).into_iter().flatten().collect()
    }

    pub(super) fn take_all_but_accesses(&mut self) -> Vec<PageRequest> {
        let faults = self.0.extract(|request| !matches!(request, Some(PageRequest::Access(..))));
        faults.into_iter().flatten().collect()
    }
}
