//! Send work requests and their conversion to `ibv_send_wr`.

use super::Remote;
use super::bindings::{
    self, IBV_SEND_INLINE, IBV_SEND_SIGNALED, IBV_SEND_SOLICITED, IBV_WR_RDMA_READ, IBV_WR_RDMA_WRITE,
    IBV_WR_SEND_WITH_IMM,
};

/// A scatter/gather entry that refers to registered memory.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub struct Sge(bindings::ibv_sge);

impl Sge {
    pub(super) fn new(address: u64, bytes: u32, lkey: u32) -> Self {
        Self(bindings::ibv_sge { addr: address, length: bytes, lkey })
    }

    pub(super) fn raw(&mut self) -> *mut bindings::ibv_sge {
        &mut self.0
    }
}

#[derive(Clone, Copy, Debug)]
pub enum WorkKind {
    /// A solicited SEND with immediate data.
    Send { imm: u32 },
    /// A SEND without the solicited flag. It does not wake a receiver that armed its queue with
    /// `arm_solicited`.
    SendUnsolicited { imm: u32 },
    /// An RDMA WRITE, for which the peer gets no completion.
    Write { into: Remote },
    /// An RDMA READ, which is the baseline of the page fault benchmark.
    Read { from: Remote },
}

/// The local buffers of a work request.
#[derive(Clone, Copy, Debug)]
pub enum Payload<'a> {
    /// Copied when posted. Must not exceed the queue pair's `inline_bytes`.
    Inline(&'a [u8]),
    /// Accessed by the device until the request completes.
    Gather(&'a [Sge]),
}

#[derive(Clone, Copy, Debug)]
pub struct WorkRequest<'a> {
    pub id: u64,
    /// Requests a completion on success. Errors always generate one.
    pub signaled: bool,
    pub kind: WorkKind,
    pub payload: Payload<'a>,
}

impl WorkRequest<'_> {
    /// Fills in `wr`. For an inline payload, `inline` stores the SGE that `wr` points to.
    pub(super) fn fill(&self, wr: &mut bindings::ibv_send_wr, inline: &mut bindings::ibv_sge) {
        wr.wr_id = self.id;
        wr.send_flags = if self.signaled { IBV_SEND_SIGNALED } else { 0 };
        match self.payload {
            Payload::Inline(bytes) => {
                // The caller has checked the length against the inline limit, which is far below 4 GiB.
                let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                *inline = bindings::ibv_sge { addr: bytes.as_ptr() as u64, length, lkey: 0 };
                wr.sg_list = inline;
                wr.num_sge = i32::from(!bytes.is_empty());
                wr.send_flags |= IBV_SEND_INLINE;
            }
            Payload::Gather(sges) => {
                // `Sge` is a transparent `ibv_sge`. Despite the `*mut`, the provider only reads the list.
                wr.sg_list = sges.as_ptr().cast_mut().cast();
                wr.num_sge = i32::try_from(sges.len()).unwrap_or(i32::MAX);
            }
        }
        match self.kind {
            WorkKind::Send { imm } => {
                wr.opcode = IBV_WR_SEND_WITH_IMM;
                wr.send_flags |= IBV_SEND_SOLICITED;
                wr.__bindgen_anon_1.imm_data = imm.to_be();
            }
            WorkKind::SendUnsolicited { imm } => {
                wr.opcode = IBV_WR_SEND_WITH_IMM;
                wr.__bindgen_anon_1.imm_data = imm.to_be();
            }
            WorkKind::Read { from } => Self::transfer(wr, IBV_WR_RDMA_READ, from),
            WorkKind::Write { into } => Self::transfer(wr, IBV_WR_RDMA_WRITE, into),
        }
    }

    fn transfer(wr: &mut bindings::ibv_send_wr, opcode: bindings::ibv_wr_opcode, remote: Remote) {
        wr.opcode = opcode;
        wr.wr.rdma = bindings::ibv_send_wr__bindgen_ty_2__bindgen_ty_1 {
            remote_addr: remote.address,
            rkey: remote.key,
        };
    }
}
