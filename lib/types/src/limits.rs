//! The limits that several crates share, each with its unit and its reason. If a user can set a limit, the constant is its default.
//!
//! A *barrier* is the `INFO replication` that the proxy sends after a batch of commands, to learn the offset that their replies depend on.
//! *Capture* is the proxy's reading of the master's replication stream. A *tail* is a stream of journal bytes from a node to a reader.

use std::time::Duration;

/// The maximum payload of one journal entry. Larger entries were 26 % slower in the lab. A larger transaction is split into fragments.
pub const ENTRY_PAYLOAD_BYTES_MAX: usize = 64 * 1024;
/// The maximum payload that a node accepts in one entry. It is higher than the payload that Redoubt's clients send, so nodes and clients
/// don't have to change their limits at the same time.
pub const ENTRY_PAYLOAD_BYTES_ACCEPTED: usize = 1024 * 1024;
/// The maximum number of unanswered entries on an append stream. About eight entries of 64 KB saturated the lab's disks, and small entries
/// need a few more. It must stay below [`RETRY_BOUNDARIES`].
pub const APPEND_WINDOW_ENTRIES: usize = 32;
/// The maximum number of unanswered bytes on an append stream.
pub const APPEND_WINDOW_BYTES: usize = 4 * 1024 * 1024;
/// How many entry boundaries of the current epoch a node remembers, to recognise an entry that the writer sends again.
pub const RETRY_BOUNDARIES: usize = 1024;
/// The number of captured, uncommitted bytes at which the proxy stops reading from clients. It is well below both the default backlog that
/// the proxy sets (256 MB) and the replica output limit (256 MB). So the master never has to close the capture connection.
pub const UNCOMMITTED_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// The `repl-backlog-size` that the proxy sets while its server is still a replica (H13).
pub const BACKLOG_BYTES: u64 = 256 * 1024 * 1024;
/// The lowest `maxclients` that a proxy gives its server. With fewer, one command could lock the proxies out of all servers. It must be a
/// power of ten, because the proxy compares the numbers of digits.
pub const MAXCLIENTS_MIN: u32 = 100;
/// The maximum number of already committed bytes that a new capture reads again from the master, to compare them with the journal (H16).
/// Clients wait during the comparison, and each small write costs a message. Comparing a megabyte of small writes would exceed the time
/// allowed for a whole handover.
pub const OVERLAP_BYTES_MAX: u64 = 64 * 1024;

/// The maximum nesting depth of a RESP value that is decoded, not only forwarded. A stock server's own replies have at most 7 levels.
pub const RESP_DEPTH_MAX: usize = 32;
/// The maximum nesting depth of a forwarded reply. A script can't exceed it, because Lua's stack allows only 7,995 levels on Redis 7.0. The
/// scanner needs 16 bytes for each open level.
pub const REPLY_DEPTH_MAX: usize = 10_000;
/// The maximum number of arguments of one command, as in the servers. The scanners keep no state per argument.
pub const RESP_ELEMENTS_MAX: u64 = i32::MAX as u64;
/// The maximum length of one argument. A server's own limit (`proto-max-bulk-len`) is 512 MB by default, but can be raised. This limit is
/// much higher, because any argument that the server accepts can appear in the stream, and Redoubt must be able to read it.
pub const BULK_BYTES_MAX: u64 = 8 * 1024 * 1024 * 1024;
/// The maximum length of an inline command or a header line, as in Redis (`PROTO_INLINE_MAX_SIZE`).
pub const LINE_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of bytes that are buffered of a client's unfinished command. If a command is larger, the scanner reports its first
/// arguments and passes the rest on without buffering it.
pub const REQUEST_HOLD_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of a command's arguments that are inspected. It suffices for the forms of `CLIENT KILL` and `DEBUG`.
pub const REQUEST_HEAD_ARGS_MAX: usize = 8;
/// How many bytes of one argument are inspected. The proxy never needs more bytes than this to decide whether it refuses a command.
pub const REQUEST_HEAD_ARG_BYTES_MAX: usize = 1024;
/// The maximum number of elements of one aggregate in a reply. Replies are streamed, so this only rejects nonsense: a set of ten million
/// members is a valid reply.
pub const REPLY_ELEMENTS_MAX: u64 = i32::MAX as u64;
/// The maximum length of one bulk string in a reply. It exceeds [`BULK_BYTES_MAX`], because a DUMP is longer than the values in it.
pub const REPLY_BULK_BYTES_MAX: u64 = 4 * BULK_BYTES_MAX;
/// The maximum size of one request in a replica's handshake.
pub const HANDSHAKE_REQUEST_BYTES_MAX: usize = 16 * 1024;

/// The maximum size of a decoded gRPC message: an entry or a Raft batch, plus its envelope.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum total size of the entries in one Raft AppendEntries.
pub const RAFT_BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The default duration of a writer's lease. It exceeds a typical pause (a fork, a stall of the page cache), so a healthy proxy hardly ever
/// loses its lease. It is also the longest time that another cell waits after the writer dies.
pub const LEASE: Duration = Duration::from_millis(1500);
/// The writer subtracts this margin from the duration of its lease, because the clocks of two machines may run at different rates.
pub const LEASE_MARGIN: Duration = Duration::from_millis(150);
/// The interval between lease renewals. The lease stays valid even if two renewals in a row are lost.
pub const LEASE_RENEW_EVERY: Duration = Duration::from_millis(375);
/// How long the leader waits for the successor of a handover to be fit and to catch up. The current writer keeps serving during this time.
pub const SUCCESSOR_CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// How long the proxy may hold a reply. After this time, the proxy closes the client's connection without sending the reply. The time
/// exceeds an election (twice [`ELECTION_TIMEOUT_MAX`]) plus a lease.
pub const RELEASE_DEADLINE: Duration = Duration::from_secs(15);

/// The interval between Raft heartbeats.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum Raft election timeout. A node that gets no message from a leader first waits for the maximum timeout, and grants no vote
/// meanwhile. It then waits for a random time between the minimum and the maximum, and starts an election. The whole wait is 800 ms + (500
/// to 800 ms) = 1.3 to 1.6 s. Four heartbeats can therefore be lost without an election, and writes stop for 1.6 s when a leader dies.
pub const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The maximum Raft election timeout. See [`ELECTION_TIMEOUT_MIN`].
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(800);
/// A disk whose syncs take this long is too slow for Redoubt.
pub const SYNC_TIME_MAX: Duration = Duration::from_secs(1);

/// The deadline of a single unary RPC. Every RPC has a deadline.
pub const RPC_DEADLINE: Duration = Duration::from_secs(2);
/// How long a tail may be silent before its reader tries another node. The node sends a mark at least every [`TAIL_MARK_EVERY`].
pub const TAIL_SILENCE_MAX: Duration = Duration::from_secs(3);
/// How often a node sends a mark (a message without stream bytes) on a tail that has no new bytes.
pub const TAIL_MARK_EVERY: Duration = Duration::from_millis(1000);
/// How often `REPLCONF ACK` is repeated (H12); a stock master drops a replica after `repl-timeout`.
pub const ACK_EVERY: Duration = Duration::from_millis(1000);

/// The HTTP/2 window of one stream. A tail or an append stream must not wait for window updates on a loaded link.
pub const GRPC_STREAM_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// The HTTP/2 window of one connection.
pub const GRPC_CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
/// The maximum size of an HTTP/2 frame. With the default of 16 KB, a large entry would cost a wake-up for each frame.
pub const GRPC_FRAME_BYTES_MAX: u32 = 1024 * 1024;
/// How often the nodes and the cells test the links that only the next failure would need.
pub const LINK_CHECK_EVERY: Duration = Duration::from_secs(20);
/// The padding of a request that tests whether a link passes large packets. It exceeds a jumbo frame.
pub const LINK_PROBE_BYTES: usize = 10 * 1024;
/// Deadline of one TCP connection attempt from client to node.
pub const CONNECT_DEADLINE: Duration = Duration::from_secs(1);
/// The interval between pings on a connection, so that even an idle stream notices a vanished host.
pub const KEEPALIVE_EVERY: Duration = Duration::from_secs(2);
/// How long a ping may stay unanswered.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a TCP connection is idle before the operating system probes its peer. It is well below the time after which routers forget a
/// connection, and costs almost nothing.
pub const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
/// The interval between unanswered TCP keepalive probes.
pub const TCP_KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
/// The number of unanswered TCP keepalive probes after which the connection fails.
pub const TCP_KEEPALIVE_PROBES: u32 = 3;
/// How long a client backs off from a node after its first failure. It doubles with each further failure.
pub const NODE_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest backoff from a failing node. It is short, because the quorum may need a node that has recovered, and a client normally skips
/// a node until its backoff ends.
pub const NODE_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The first pause between two rounds of trying every node. It doubles with each further round.
pub const ROUND_PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause between two rounds of trying every node.
pub const ROUND_PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long an append stream with unanswered entries may be silent before the client tries another node. An election is over by then. With
/// a shorter time, the client would resend the same bytes at every slow fsync. A node whose answers were slow gets more time.
pub const APPEND_SILENCE_MAX: Duration = Duration::from_millis(2000);
/// How long a tail may make no progress before the reader checks whether the tail's node is cut off from the other nodes. The check asks a
/// quorum. With this delay, the check is rare enough to cost almost nothing on an idle journal.
pub const TAIL_STALL_CHECK_AFTER: Duration = Duration::from_secs(5);
/// The maximum number of verified bytes that a tail reads ahead of its consumer.
pub const TAIL_PREFETCH_BYTES: usize = 1024 * 1024;
/// The HTTP/2 window of a tail's connection. A stalled consumer costs this much memory plus [`TAIL_PREFETCH_BYTES`]. The window lets a tail
/// receive 2 MB per round trip, which is more than a replica can consume in that time.
pub const TAIL_WINDOW_BYTES: u32 = 2 * 1024 * 1024;

/// The limit on the reply bytes that the proxy buffers for one client, because it holds them or the client has not read them yet. At this
/// limit, the proxy stops reading from that client's connection to the server. A larger reply passes in pieces, and each piece waits for a
/// barrier. So each barrier releases at most this many bytes of a large value.
pub const CLIENT_HELD_BYTES_MAX: usize = 256 * 1024;
/// The maximum number of one client's reply pieces that wait for different barriers. It limits the cost when the server sends many tiny
/// push messages.
pub const CLIENT_HELD_PIECES_MAX: usize = 1024;
/// The maximum number of reply batches that have their barrier offset and wait for a commit. At this limit, the newest batches are merged.
/// Memory therefore does not grow during a long outage of the journal, even if many clients connect and leave.
pub const HOLD_BATCHES_MAX: usize = 4096;
/// The proxy removes its own commands and connections from some replies, such as that of `CLIENT LIST`. This is the maximum size of such a
/// reply, and a larger reply passes unchanged. `CLIENT LIST` for 10,000 clients is a quarter of this size.
pub const REDACTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The longest time that a client's later requests wait for the reply to its `CLIENT PAUSE`. The reply starts the pause. If the server
/// sends that reply, it always arrives within this time. The limit is needed because no such reply comes if the client has turned replies
/// off, or has no permission to pause.
pub const PAUSE_REPLY_WAIT_MAX: Duration = Duration::from_millis(200);
/// How many rounds of reads and writes one client gets before the proxy serves other clients. With the read sizes in this file, these
/// rounds take about a millisecond.
pub const CLIENT_ROUNDS_MAX: usize = 8;
/// The proxy stops reading from a client once this many of the client's request bytes wait to be written to the server.
pub const CLIENT_OUTBOUND_BYTES_MAX: usize = 64 * 1024;
/// The initial size of a read from a client or its server connection.
pub const CLIENT_READ_BYTES_MIN: usize = 16 * 1024;
/// The maximum size of a read from a client or its server connection. The size doubles while reads fill their buffer.
pub const CLIENT_READ_BYTES_MAX: usize = 128 * 1024;
/// How long a client may take to read a final error before the proxy closes its connection. If the proxy closed it at once, unread input
/// would cause a TCP reset, and the client would lose the error.
pub const CLIENT_LINGER: Duration = Duration::from_millis(250);
/// The size at which a pipeline batch on a shared connection is full. Further commands wait for the next batch.
pub const PIPELINE_BATCH_BYTES_MAX: usize = 256 * 1024;
/// The maximum number of pipeline batches whose barrier is unanswered. With two batches, the server works on one while the proxy
/// distributes the replies of the other. A higher limit would make the batches smaller, and each extra batch would cost another barrier.
pub const BATCHES_IN_FLIGHT_MAX: usize = 2;
/// The number of slots in the hash table that records which keys have uncommitted writes. It must be a power of two. If a thousand commands
/// of three arguments each are uncommitted, one read in twenty waits needlessly because of a hash collision. The slots take 512 KiB.
pub const DIRTY_KEY_SLOTS: usize = 64 * 1024;
/// The initial limit on the unanswered commands of one client on a shared connection. It is low because the size of the client's replies is
/// still unknown, and each reply must be buffered until its pipeline batch is complete.
pub const SHARED_CLIENT_IN_FLIGHT_INITIAL: usize = 8;
/// The highest limit on the unanswered commands of one client on a shared connection. It is enough for a few pipeline batches. A client's
/// limit grows by one with each small reply. The proxy must be able to buffer this many replies, even if they all turn out to be large.
pub const SHARED_CLIENT_IN_FLIGHT_MAX: usize = 256;
/// The maximum reply size for a client on a shared connection. After a larger reply the client moves to a dedicated connection, where the
/// proxy reads from the server no faster than the client reads.
pub const SHARED_CLIENT_REPLY_BYTES_MAX: usize = 64 * 1024;
/// The default budget for the unread replies of all of a proxy's clients, in bytes. The deployment guide (docs/setup/deploy.md) asks for
/// 512 MiB per cell for clients and replicas, in addition to the server's memory. This budget is half of those 512 MiB.
pub const REPLY_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The limit for all buffered replies, in bytes. It includes the large replies that clients are still reading, which don't count against
/// the budget for unread replies. If that budget is set higher than this limit, the budget is the limit. The value is twice the default
/// maximum size of a Redis value (512 MB), so that a client can read such a value.
pub const OUTBOXES_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// How long a shared connection may be blocked before the proxy inspects the commands of the waiting clients, in case one of them kills a
/// script. An ordinary pipeline batch takes less time, and a person who wants to kill a script hardly notices the delay.
pub const STALL_AFTER: Duration = Duration::from_millis(20);
/// The interval between barriers on an idle shared connection, so that a server's `timeout` does not close it.
pub const SHARED_BARRIER_EVERY: Duration = Duration::from_secs(3);
/// The number of spare server connections for clients that will need a dedicated connection. The proxy keeps several, because it can't open
/// any while a script keeps the server busy. The last spare is reserved for a client that wants to kill the script.
pub const SPARES_MAX: usize = 3;
/// The maximum number of groups on one thread. A group is a shared connection for the clients with one login, database and RESP version.
pub const GROUPS_MAX: usize = 32;
/// How long a group without clients keeps its connection.
pub const GROUP_IDLE_MAX: Duration = Duration::from_secs(10);
/// The pause before a group tries again to open its connection, after a failure.
pub const GROUP_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The same pause after the server has refused the group's login or its barrier. Each refusal appears in the server's `ACL LOG`.
pub const GROUP_REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// The shortest interval between two empty lines on the idle dedicated connection of an active client in a group.
pub const ANCHOR_KEEP_ALIVE_EVERY: Duration = Duration::from_secs(1);
/// The maximum number of unanswered `AUTH`, `HELLO` and `SELECT` commands that the proxy tracks. A client with more stays dedicated.
pub const IDENTITY_CHANGES_MAX: usize = 64;
/// The number of file descriptors that a proxy needs in addition to those for its clients. It covers the connections to the journal, the
/// server and the replay, even while old connections are closing. It also covers one connection for refusing an excess client.
pub const OTHER_OPEN_FILES: u64 = 100;
/// The maximum number of clients that wait to be admitted.
pub const ARRIVALS_MAX: usize = 128;
/// The maximum number of request bytes that the proxy forwards for all clients between two barriers. The proxy checks
/// [`UNCOMMITTED_BYTES_MAX`] only when a barrier returns an offset, so this limit is far below that one. A barrier takes well under a
/// millisecond, so this limit slows no client.
pub const PASSED_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The pause after a failed accept. Without free file descriptors, the next accept would fail at once.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The deadline of one attempt to connect to the server and check its identity.
pub const PROVE_DEADLINE: Duration = Duration::from_secs(2);
/// The pause before the server is tried again after `-BUSY` or a failed connection.
pub const UPSTREAM_RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long a barrier may stay unanswered before its connection is abandoned. It is longer than ordinary slow commands, which delay all
/// connections equally.
pub const BARRIER_REPLY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum size of a password file. It far exceeds any real password, so a larger file indicates a wrong path.
pub const PASSWORD_BYTES_MAX: usize = 4096;
/// The minimum interval between two log messages about the server refusing the proxy's login. Without it, each new connection would log the
/// refusal.
pub const REFUSED_LOGIN_LOG_EVERY: Duration = Duration::from_secs(10);
/// How long clients may take to receive their outstanding replies when the proxy is asked to stop. It exceeds a commit and an ordinary slow
/// command. Afterwards, the proxy still commits the last captured bytes and releases its lease. The total is well below the time that
/// supervisors give a process to exit.
pub const DRAIN_CLIENTS_MAX: Duration = Duration::from_secs(5);
/// How long a blocking command may keep waiting once the proxy is asked to stop. It is far longer than such a command takes when its data
/// is available.
pub const DRAIN_WAITING_MAX: Duration = Duration::from_millis(300);
/// The time limit for a client's TLS handshake and PROXY protocol header together. It equals the time that `redis-server` allows for the
/// handshake.
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// The maximum number of handshakes in progress. Further connections wait to be accepted.
pub const HANDSHAKES_MAX: usize = 1024;
/// The maximum size of a certificate or key file. A bundle of all public CAs has about 200 KB.
pub const PEM_BYTES_MAX: usize = 1024 * 1024;
/// The maximum size of a PROXY protocol header after its fixed part: the addresses, and a load balancer's details about its own TLS.
pub const PROXY_HEADER_BYTES_MAX: usize = 4096;

/// The size of one chunk of a base in transfer. On disk, each chunk has its own checksum.
pub const BASE_CHUNK_BYTES: usize = 256 * 1024;
/// How long a base's transfer may be silent before it is retried elsewhere or later. The time is long because a node sends nothing while it
/// syncs a chunk to a slow disk.
pub const BASE_SILENCE_MAX: Duration = Duration::from_secs(15);
/// The interval at which a replay tells the leader that it is available for a compaction, or reports the progress of its compaction.
pub const COMPACTION_OFFER_EVERY: Duration = Duration::from_millis(1000);

/// The maximum number of metrics pages that are built at once. Further requests wait. Each monitoring system requests one page at a time.
pub const METRICS_CONNECTIONS_MAX: usize = 16;
/// How long a connection to the metrics port may last. It equals the time that Prometheus waits for a response.
pub const METRICS_DEADLINE: Duration = Duration::from_secs(10);

/// The maximum number of named journals on one set of nodes.
pub const JOURNALS_MAX: usize = 1000;

/// Two wall clocks count as different if they are further apart than this. A report or an answer may be some seconds late.
pub const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(30);

/// How often a front and an operator report the certificates that expire soon.
pub const CERTIFICATE_REPORT_EVERY: Duration = Duration::from_secs(5);
