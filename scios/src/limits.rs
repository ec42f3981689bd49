//! Resource limits of SciOS. Every queue, pool, retry count and size that a peer, the kernel or a user can
//! influence is bounded by a constant in this file.

use std::time::Duration;

/// Page size: the granularity of coherence, frame allocation and placement.
pub const PAGE_BYTES: usize = 4096;

/// Maximum size of a fabric message: 16 pages plus a header. The RPC session fragments larger messages.
pub const MESSAGE_BYTES_MAX: usize = 16 * PAGE_BYTES + 1024;

/// Maximum length of the gather list of a message.
pub const GATHER_SLICES_MAX: usize = 16;

/// Per-peer send queue capacity. When it is exceeded, `send` returns `Full`.
pub const SEND_QUEUE_BYTES_MAX: usize = 4 << 20;

/// Size of a TCP connection's receive buffer. Holds several messages of maximum size.
pub const RECEIVE_BUFFER_BYTES: usize = 256 << 10;

/// Maximum connections per node, inbound plus outbound. Every lane to every member must fit.
pub const CONNECTIONS_MAX: usize = 4096 + MEMBERS_MAX * LANES_MAX as usize;

/// Maximum lanes: the connections to each peer besides the main one.
pub const LANES_MAX: u8 = 32;

/// Interval of `Event::Tick` on a lane, at most. Lanes have no deadlines that would need a finer one.
pub const LANE_TICK_MS: u64 = 100;

/// Maximum unauthenticated connections. At the limit, a new connection evicts the oldest.
pub const HANDSHAKES_MAX: usize = 64;

/// Maximum size of a handshake message.
pub const HANDSHAKE_BYTES_MAX: usize = 1024;

/// The padding that each side of a handshake sends. It fills a jumbo frame.
pub const HANDSHAKE_PADDING_BYTES: usize = 9 * HANDSHAKE_BYTES_MAX;

/// A handshake that gets no further than the Answer for this long counts as stalled.
pub const HANDSHAKE_STALL_MS: u64 = 1_000;

/// How long the stalled handshakes of a peer are reported, unless it connects. Exceeds the time between the
/// attempts of an expelled node to rejoin.
pub const STALL_REMEMBERED_MS: u64 = 60_000;

/// A connection that has not authenticated within this time is closed.
pub const HANDSHAKE_TIMEOUT_MS: u64 = 5_000;

/// Maximum per-connection reader threads in blocking mode. Further connections share the receive thread.
pub const RECEIVER_THREADS_MAX: usize = 32;

/// Maximum reader threads, including those that lanes have only while they move bulk data.
pub const BULK_THREADS_MAX: usize = 128;

/// How long a locally closed connection waits for the peer's FIN, so that the peer can read the close reason.
pub const LINGER_MS: u64 = 1_000;

/// Interval of `Event::Tick`.
pub const TICK_MS: u64 = 10;

/// The longest interval between the ticks of a fabric that carries only heartbeats.
pub const IDLE_TICK_MS: u64 = 50;

/// Maximum length of a `HOST:PORT` string.
pub const ADDRESS_BYTES_MAX: usize = 255 + 1 + 5;

/// Maximum length of a node name.
pub const NODE_NAME_BYTES_MAX: usize = 64;

/// Minimum secret length. A shorter secret could be brute-forced offline from one recorded handshake.
pub const SECRET_BYTES_MIN: usize = 16;

/// Maximum secret length. A larger file was probably passed by mistake.
pub const SECRET_BYTES_MAX: usize = 4096;

/// Maximum cluster size, counting Raft voters and learners.
pub const MEMBERS_MAX: usize = 1024;

/// Maximum number of Raft voters. The actual number is always odd.
pub const VOTERS_MAX: usize = 5;

/// Maximum size of a replicated state machine command.
pub const COMMAND_BYTES_MAX: usize = 32 * 1024;

/// Maximum size of a command's result.
pub const RESULT_BYTES_MAX: usize = 16 * 1024;

/// Maximum forwarded commands that the leader queues while it revokes read leases.
pub const COMMANDS_HELD_MAX: usize = 4096;

/// Maximum commands that a node has proposed but not yet applied.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 64;

/// Raft log length that triggers compaction.
pub const LOG_ENTRIES_MAX: usize = 2048;
/// Entries retained after compaction, for lagging members.
pub const LOG_ENTRIES_KEPT: u64 = 512;
/// Large states are slow to send, so the compaction threshold grows by one entry per this many bytes of the
/// latest snapshot.
pub const LOG_STATE_BYTES_PER_ENTRY: usize = 4096;
/// Factor by which the log may exceed the compaction threshold while a snapshot is being sent.
pub const LOG_SNAPSHOT_RETENTION_FACTOR: usize = 8;

/// Size limits of an AppendEntries message (one entry always fits), and the in-flight window per member.
pub const APPEND_BYTES_MAX: usize = 16 * 1024;
pub const APPEND_ENTRIES_MAX: usize = 4096;
pub const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// Maximum uncommitted log bytes. The leader rejects proposals beyond this.
pub const UNCOMMITTED_BYTES_MAX: u64 = 8 << 20;

/// Maximum size of the application's snapshot.
pub const SNAPSHOT_BYTES_MAX: usize = 256 << 20;
/// Maximum size of the full replicated state: application snapshot, membership and recent command results.
pub const STATE_BYTES_MAX: usize = SNAPSHOT_BYTES_MAX + (64 << 20);

/// Snapshot chunk size and in-flight window. Together they use half of the per-peer send queue, leaving room
/// for other traffic.
pub const SNAPSHOT_PART_BYTES_MAX: usize = 256 << 10;
pub const SNAPSHOT_PARTS_IN_FLIGHT_MAX: usize = 8;

/// Maximum tombstones for removed members. They let any node inform a removed member of its removal.
pub const REMOVED_REMEMBERED_MAX: usize = 1024;

/// Maximum records of failed members that may still rejoin with their memory.
pub const ABSENT_MAX: usize = 1024;

/// Maximum memory and load reports of other members in one lease renewal reply.
pub const ANNOUNCEMENTS_PER_REPLY_MAX: usize = 32;

/// Maximum connection attempts that the membership layer starts per tick.
pub const DIALS_PER_TICK_MAX: usize = 8;

/// Sanity limit for Raft terms and log indexes. Larger values cannot occur in practice and are rejected.
pub const RAFT_NUMBER_MAX: u64 = 1 << 56;

/// Number of `MESSAGE_BYTES_MAX` buffers in the shared receive queue.
pub const RDMA_RECEIVE_BUFFERS: u32 = 256;
/// Fallback for a low RLIMIT_MEMLOCK. Together with the send buffers, this fits the common 8 MiB limit.
pub const RDMA_RECEIVE_BUFFERS_FEW: u32 = 64;

/// Registered send buffers, shared by all peers. A short buffer holds a page plus a header, and a long buffer
/// holds a message of maximum size.
pub const RDMA_SEND_BUFFERS_SHORT: u32 = 256;
pub const RDMA_SEND_BUFFER_SHORT_BYTES: usize = PAGE_BYTES + 1024;
pub const RDMA_SEND_BUFFERS_LONG: u32 = 64;
/// The number that goes with `RDMA_RECEIVE_BUFFERS_FEW`.
pub const RDMA_SEND_BUFFERS_LONG_FEW: u32 = 16;

/// Requested inline data size; the device may support less. This and the queue depth determine the cache
/// footprint of the send queue ring: doubling both adds 10% to the round-trip time.
pub const RDMA_INLINE_BYTES_MAX: usize = 256;

/// Send queue depth per connection.
pub const RDMA_SEND_QUEUE_DEPTH: u32 = 512;

/// Depth of the completion queue, which all connections share.
pub const RDMA_COMPLETIONS: u32 = 32_768;

/// Completions that senders may poll before they must wake the receive thread. Some of these hold receive
/// buffers, so this must be less than `RDMA_RECEIVE_BUFFERS_FEW`.
pub const RDMA_BACKLOG: usize = 32;

/// Selective signaling: every Nth send requests a completion. Sends from long buffers signal more often.
pub const RDMA_SIGNAL_EVERY: u32 = 16;
pub const RDMA_SIGNAL_EVERY_LONG: u32 = 4;

/// A message of this size counts as bulk data in the metrics.
pub const RDMA_BULK_BYTES_MIN: usize = 8 * PAGE_BYTES;

/// The memory that one-sided transfers may pin at a time, in each lane. This covers all of a node's readahead
/// and prefetches.
pub const RDMA_PINNED_BYTES_MAX: usize = 32 << 20;

/// Time allowed for a failed queue pair to flush its work requests before it is destroyed.
pub const RDMA_DRAIN_MS: u64 = 200;

/// The share of RLIMIT_MEMLOCK that must be available for each lane, and for the main connections.
pub const RDMA_LANE_LOCKED_BYTES: u64 = 32 << 20;

/// How often a receive thread reads the asynchronous events of its device, and how many it reads at a time.
pub const RDMA_EVENTS_MS: u64 = 100;
pub const RDMA_EVENTS_MAX: usize = 1024;

/// How long to wait for the listen address to appear in a device's GID table.
pub const RDMA_GID_WAIT_MS: u64 = 300;

/// The longest reply to a ping, which is as long as the longest run of pages in a message.
pub const PING_BYTES_MAX: usize = 16 * PAGE_BYTES;
/// Outstanding pings per connection while bandwidth is measured. Their replies fill a quarter of a send
/// queue.
pub const PINGS_IN_FLIGHT_MAX: usize = 16;

/// Maximum size of a reassembled RPC message. Larger data must be chunked.
pub const RPC_MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Maximum outstanding calls per peer. Must fit in the slot bits of a request ID (`rpc/session/calls.rs`).
pub const RPC_CALLS_MAX: usize = 1024;

/// Maximum requests being served per peer. Exceeds `RPC_CALLS_MAX` because a call times out slightly earlier
/// at the caller than at the server.
pub const RPC_SERVED_MAX: usize = 2 * RPC_CALLS_MAX;

/// Bytes that a session buffers while the fabric's send queue is full. Must fit a message of maximum size.
pub const RPC_OUTBOX_BYTES_MAX: usize = 4 * RPC_MESSAGE_BYTES_MAX;

/// Additional buffer space for session control frames (rejections and cancellations). Frames that do not fit
/// are dropped, and the affected call times out.
pub const RPC_CONTROL_BYTES_MAX: usize = 1 << 20;

/// Per-peer limits on messages deferred until this node reaches their epoch. Must fit a message of maximum
/// size.
pub const RPC_HELD_BYTES_MAX: usize = 2 * RPC_MESSAGE_BYTES_MAX;
pub const RPC_HELD_MESSAGES_MAX: usize = 1024;

/// How long a message from a future epoch is deferred before it is rejected.
pub const RPC_HELD_MS_MAX: u64 = 2_000;

/// Call timeouts are clamped to this value.
pub const RPC_DEADLINE_MAX_MS: u64 = 600_000;

/// How long a direct connection to or from a client may take before a tunnel is opened instead.
pub const TUNNEL_DELAY_MS: u64 = 500;

/// How long the other end may take to accept a tunnel. The next attempt uses another relay.
pub const TUNNEL_OPEN_TIMEOUT_MS: u64 = 1_000;

/// The interval at which the ends of a tunnel try to replace it with a direct connection.
pub const TUNNEL_REDIAL_MS: u64 = 10_000;

/// A tunnel takes no further message with this many bytes in flight. Leases may have to queue behind them.
pub const TUNNEL_WINDOW_BYTES: usize = 256 << 10;

/// Bytes of all tunnels that may wait for one connection. On overflow, the connection is closed.
pub const TUNNEL_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// Delay before a retryable request is resent.
pub const RPC_RETRY_MS: u64 = 20;

/// Maximum length of the text in an error response.
pub const RPC_ERROR_TEXT_BYTES_MAX: usize = 256;

/// Maximum request bytes retained per peer for retransmission.
pub const RPC_KEPT_BYTES_MAX: usize = 16 * RPC_MESSAGE_BYTES_MAX;

/// Request buffers up to this size are reused for the next call.
pub const RPC_SPARE_BYTES_MAX: usize = 16 * 1024;

/// Maximum segment size: 2^32 pages (16 TiB).
pub const SEGMENT_BYTES_MAX: u64 = (PAGE_BYTES as u64) << 32;

/// The offset of a segment's first page in its memfd.
///
/// The kernel forms a huge page, for MADV_COLLAPSE or in khugepaged, only where a mapping's addresses and
/// offsets are equal modulo its size. With this displacement, that excludes all but one in 512 addresses, and
/// among them those that a program would choose for huge pages. The huge folios that the daemon allocates
/// itself therefore start with the last page of an extent.
pub const MEMFD_START: u64 = PAGE_BYTES as u64;

/// The size of a huge folio, which the kernel allocates as one unit.
pub const HUGE_FOLIO_BYTES: u64 = 2 << 20;
pub const HUGE_FOLIO_PAGES: u64 = HUGE_FOLIO_BYTES / PAGE_BYTES as u64;

/// Size of the windows in which segments are mapped, and the maximum mapped windows across all segments. The
/// count is a quarter of the default vm.max_map_count (65,530).
pub const WINDOW_BYTES: u64 = 1 << 30;
pub const WINDOWS_MAX: usize = 16_384;

/// RLIMIT_NOFILE value that a node requests. It needs one descriptor per active segment and per connection.
pub const DESCRIPTORS_MAX: u64 = 1 << 20;

/// Frames reserved for pages that this node must accept from other members. The reserve is capped at
/// 1/`RESERVE_SHARE` of the budget.
pub const RESERVE_FRAMES_MAX: u64 = 1024;
pub const RESERVE_SHARE: u64 = 64;

/// Minimum value of the `memory=` option.
pub const BUDGET_BYTES_MIN: u64 = 16 << 20;

/// The memory for pages that a node may use even if its host has no room.
pub const CEILING_BYTES_MIN: u64 = 8 << 20;

/// When its host runs short, a node keeps as much of its free memory as its used memory divided by the
/// divisor, up to the maximum. That is enough to read pages and create files, and so little that reclaim runs.
pub const CEILING_SLACK_DIVISOR: u64 = 16;
pub const CEILING_SLACK_BYTES_MAX: u64 = 16 << 20;

/// A node measures its host's room whenever it has allocated the host's reserve divided by the divisor, and
/// after the interval at the latest.
pub const HOST_READING_DIVISOR: u64 = 16;
pub const HOST_READING_INTERVAL: Duration = Duration::from_millis(100);

/// Pages moved from a memfd to the frame pool in one step, during which the segment cannot be used.
pub const CLOSE_STEP_PAGES_MAX: u64 = 256;

/// Minimum time that free frames stay in the pool before their memory is returned to the kernel.
pub const FREE_FRAME_RETENTION: Duration = Duration::from_secs(10);

/// Maximum pages released to the kernel per acquisition of a segment's lock.
pub const RELEASE_RUN_PAGES_MAX: u64 = 512;

/// Eviction attempts before a reservation fails. Retries are needed because other threads can allocate the
/// freed frames first.
pub const EVICTIONS_MAX: usize = 16;

/// Maximum configurable busy-poll time. A larger value would effectively dedicate a CPU to polling.
pub const SPIN_US_MAX: u64 = 1_000_000;

/// Names of current and former members that are kept for log messages.
pub const NODE_NAMES_MAX: usize = 4 * MEMBERS_MAX;

/// Forced recoveries whose old clusters a survivor keeps fencing.
pub const RECOVERIES_REMEMBERED_MAX: usize = 8;

/// Minimum failure timeout. With less, a busy node would be declared dead.
pub const FAILURE_TIMEOUT_MS_MIN: u64 = 100;

/// Maximum failure timeout. A job may wait for a host overnight.
pub const FAILURE_TIMEOUT_MS_MAX: u64 = 86_400_000;

/// Maximum number of `join=` addresses.
pub const JOIN_ADDRESSES_MAX: usize = 64;
/// Maximum number of nodes that a starting node asks for their cluster: listed, dead and remembered ones.
pub const SEEDS_MAX: usize = 2 * JOIN_ADDRESSES_MAX + MEMBERS_MAX;
/// Maximum number of socket addresses by which nodes recognize one host name.
pub const RESOLVED_ADDRESSES_MAX: usize = 16;

/// Maximum size of a configuration file.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Maximum label sets per metric; further sets share one overflow series. Allows one series per peer in a
/// cluster of maximum size.
pub const METRIC_SERIES_MAX: usize = 1024;

/// Maximum backoff between the rejoin attempts of an expelled node.
pub const REJOIN_PAUSE_MAX_MS: u64 = 5_000;

/// A node whose incarnation lasts fewer failure timeouts than this is flapping. It backs off exponentially
/// before rejoining, because each membership change triggers recovery on all other nodes.
pub const FLAP_TIMEOUTS: u32 = 10;
/// Maximum backoff of a flapping node.
pub const FLAP_BACKOFF_MAX_MS: u64 = 60_000;

/// Maximum unreachable members that one member reports.
pub const UNREACHABLE_REPORTED_MAX: usize = 32;

/// A spill file holds at most this multiple of the memory budget. Every page in it needs about 200 bytes of
/// memory, which then take up half of the budget.
pub const SPILL_BUDGET_FACTOR: u64 = 10;
/// The heap memory charged for a spilled page: its block, and an entry in a half-full B-tree.
pub const SPILL_BLOCK_HEAP_BYTES: usize = 64;
/// Free slots of a spill file that keep their disk space.
pub const SPILL_SPARE_SLOTS: u64 = 1024;
/// The interval at which a spill file returns disk space, and the holes that it punches each time.
pub const SPILL_TRIM_INTERVAL: Duration = Duration::from_millis(250);
pub const SPILL_PUNCH_RUNS_MAX: usize = 1024;

/// A process may run at real-time priority for the time of its CPUs divided by this.
pub const REALTIME_SHARE_DIVISOR: u32 = 4;
/// A process may use its share of this period at once.
pub const REALTIME_BURST_MS: u64 = 100;
/// A real-time thread reads its CPU time at most this often, because that takes a system call.
pub const REALTIME_CHARGE_MS: u64 = 1;
