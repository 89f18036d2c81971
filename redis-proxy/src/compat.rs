//! Keeps the names that earlier releases exported. New code must not use them.
//!
//! A module `in_x` holds the old names of the module `x`, which exports them again.
#![allow(
    missing_docs,
    deprecated,
    clippy::missing_errors_doc,
    reason = "each alias points to the documented item"
)]

use crate::cell::serving_cell::{ServingCell, WriterLocation};
use crate::error::Error;
use crate::serve::forward::dedicated::replies::Replies;
use crate::serve::forward::dedicated::requests::{NotForwarded, Requests};
use crate::serve::forward::shared::shareable::{ConnectionNeed, ShareableCommands};
use crate::serve::inspect::pause::{Pause, PauseRequest};
use crate::serve::rewrite::monitor::Monitor;
use crate::session::capture::acks::Acks;
use crate::session::capture::buffer::DoubleBuffer;
use crate::session::config::{Arguments, Config};
use crate::session::hold::clean_reads::command_keys::KeyedCommands;
use crate::session::hold::{
    BarrierWentBack, BatchId, Busy, BusyState, Cache, CleanReads, DirtyKeys, ExpectedReplies, Gate, Hold,
    Outbox, ReleasePoint, ReplyClass, RequestKind, Round, ServerCommands, Waiter,
};
use bytes::BytesMut;
use redoubt_client::Writer;
use redoubt_config::Source;
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_resp::reply::{FrameEnd, Value};
use redoubt_resp::request::RequestHead;
use redoubt_security::Reloads;
use redoubt_types::{BootTime, Offset, Zone};
use std::process::ExitCode;
use tokio::sync::watch;

pub use crate::serve::{accept, forward, inspect, rewrite};
pub use crate::session::{append, capture, hold};
pub mod standby {
    pub use crate::cell::{peer_tls, serving_cell};
}

#[deprecated = "use `run_with`"]
pub fn run(
    config: Config,
    env: Env,
    stop: BoxFuture<'static, ()>,
    reloads: Reloads,
) -> BoxFuture<'static, Result<(), Error>> {
    run_in_zone(config, None, env, stop, reloads)
}

#[deprecated = "use `run_with`"]
pub fn run_in_zone(
    config: Config,
    zone: Option<Zone>,
    env: Env,
    stop: BoxFuture<'static, ()>,
    reloads: Reloads,
) -> BoxFuture<'static, Result<(), Error>> {
    let arguments = Arguments {
        zone,
        ..Arguments::new(config)
    };
    crate::run_with(arguments, env, stop, reloads)
}

#[deprecated]
pub use crate::session::backpressure as pressure;
#[deprecated = "use `standby`"]
pub mod cells {
    pub use crate::cell::peer_tls as peer;
    #[deprecated = "use `standby::serving_cell`"]
    pub mod whereabouts {
        pub use crate::cell::serving_cell::{
            ServingCell as Elsewhere, WriterLocation as Whereabouts, follow_writer as follow,
        };
    }
}
#[deprecated = "use `accept`"]
pub mod client {
    pub use crate::serve::accept::{listeners as front, *};
    pub use crate::serve::forward::dedicated::replies;
    pub use crate::serve::rewrite::{monitor, server_info as redacted};
    pub use crate::session::upstream::{protected_connections as peers, server_bugs as faults};
    #[deprecated = "use `inspect`"]
    pub mod inspect {
        pub use crate::serve::inspect::{CommandAction as Verdict, *};
    }
    #[deprecated = "use `accept::client_limit`"]
    pub mod places {
        pub use crate::serve::accept::client_limit::ClientLimit as Places;
    }
    #[deprecated = "use `forward::dedicated::requests`"]
    pub mod requests {
        pub use crate::serve::forward::dedicated::requests::{
            NotForwarded as Doubt, ProtocolError as Offence, *,
        };
    }
    #[deprecated = "use `forward::shared`"]
    pub mod shared {
        #[deprecated = "use `forward::shared::shareable`"]
        pub mod plain {
            pub use crate::serve::forward::shared::shareable::{
                ConnectionNeed as Fit, ShareableCommands as Plain,
            };
        }
    }
    #[deprecated = "use `inspect::wait`"]
    pub mod wait {
        pub use crate::serve::inspect::wait::{replacement_for as judge, *};
    }
}
#[deprecated = "use `inspect::pause`"]
pub mod pause {
    pub use crate::serve::inspect::pause::{
        PauseAction as Judged, PauseKind as Kind, PauseRequest as Asked, WriteCommands as Writes,
        classify_pause_command as judge, *,
    };
}

pub(crate) mod in_append {
    #[deprecated]
    pub use crate::session::append::{quorum_reads as rounds, renewal as keeper};
}

pub(crate) mod in_forward {
    #[deprecated]
    pub use crate::session::backpressure;
}

pub(crate) mod in_inspect {
    #[deprecated]
    pub use crate::session::upstream::{protected_connections, server_bugs};
}

pub(crate) mod in_hold {
    #[deprecated]
    pub use crate::session::hold::{
        BarrierWentBack as FenceWentBack, BusyState as ServerIs, DirtyKeys as Touched,
        ExpectedReplies as Expected, ReleasePoint as Horizon, ReplyClass as Answered, RequestKind as Asked,
    };
    #[deprecated = "use `hold::clean_reads::command_keys`"]
    pub mod keyed {
        pub use crate::session::hold::clean_reads::command_keys::{KeyedCommands as Keyed, *};
    }
}

pub(crate) mod in_takeover {
    pub use crate::cell::{compatibility, server_state};
    #[deprecated]
    pub use crate::takeover::{CaptureStart as Attach, SessionStart as Serving};
    #[deprecated = "use `takeover::compatibility`"]
    pub mod fitness {
        pub use crate::cell::compatibility::{why_not_compactable as not_to_be_folded, *};
    }
    #[deprecated = "use `takeover::server_state`"]
    pub mod look {
        pub use crate::cell::server_state::{
            LastWriter as Past, NotPromotable as NotYet, ServerState as Look, *,
        };
    }
}

pub(crate) mod in_upstream {
    #[deprecated]
    pub use crate::session::upstream::barrier as fence;
}

impl DoubleBuffer {
    #[deprecated = "use `is_inside_transaction`"]
    pub fn is_inside_group(&self) -> bool {
        self.is_inside_transaction()
    }
}

impl Acks {
    #[deprecated = "use `should_repeat`"]
    pub fn repeat(&self, now: BootTime) -> bool {
        self.should_repeat(now)
    }
}

impl Hold {
    #[deprecated = "use `request_barrier`"]
    pub fn ask_for_fence(&self) {
        self.request_barrier()
    }
    #[deprecated = "only the proxy tracks the busy state"]
    pub fn server_is_free(&self) {
        self.busy_tracker().on_free()
    }
    #[deprecated = "only the proxy tracks the busy state"]
    pub fn server_is_silent(&self) {
        self.busy_tracker().on_silent()
    }
    #[deprecated = "only the proxy tracks the busy state"]
    pub fn times_free(&self) -> u64 {
        self.busy_tracker().times_free()
    }
    #[deprecated = "only the proxy tracks the busy state"]
    pub fn busy(&self) -> watch::Receiver<Option<Busy>> {
        self.busy_tracker().subscribe()
    }
    #[deprecated = "only the proxy tracks the busy state"]
    pub fn busy_state(&self, now: BootTime) -> BusyState {
        self.busy_tracker().state(now)
    }
    #[deprecated = "only the proxy tracks the busy state"]
    pub fn server_is(&self, now: BootTime) -> BusyState {
        self.busy_state(now)
    }
    #[deprecated = "use `on_barrier_reply`"]
    pub fn fenced(&self, batch: BatchId, barrier_offset: Offset) -> Result<(), BarrierWentBack> {
        self.on_barrier_reply(batch, barrier_offset)
    }
    #[deprecated = "use `run_invalidation_rounds`"]
    pub async fn tell_caches(&self) {
        self.run_invalidation_rounds().await
    }
    #[deprecated = "use `note_barrier_reply`"]
    pub fn note_fence(&self, at: BootTime) {
        self.note_barrier_reply(at)
    }
    #[deprecated = "use `release_point`"]
    pub fn horizon(&self) -> watch::Receiver<ReleasePoint> {
        self.release_point()
    }
    #[deprecated = "use `confirmed_round`"]
    pub fn heard(&self) -> watch::Receiver<Round> {
        self.confirmed_round()
    }
}

impl WriterLocation {
    #[deprecated = "use `other_serving_cell`"]
    pub fn elsewhere(&self) -> Option<ServingCell> {
        self.other_serving_cell()
    }
    #[deprecated = "use `record_writer`"]
    pub fn hear(&mut self, writer: Writer) -> bool {
        self.record_writer(writer)
    }
}

impl Replies {
    #[deprecated = "use `has_delivered_invalidations`"]
    pub fn has_told(&self, round: Round) -> bool {
        self.has_delivered_invalidations(round)
    }
    #[deprecated = "use `small_reply_streak`"]
    pub fn small_answers(&self) -> u64 {
        self.small_reply_streak()
    }
    #[deprecated = "use `reply_count`"]
    pub fn answers(&self) -> u64 {
        self.reply_count()
    }
    #[deprecated = "use `has_space`"]
    pub fn has_room(&self) -> bool {
        self.has_space()
    }
    #[deprecated = "use `is_between_replies`"]
    pub fn is_between_answers(&self) -> bool {
        self.is_between_replies()
    }
}

impl Cache {
    #[deprecated = "use `confirm_round`"]
    pub fn heard(&self, round: Round) {
        self.confirm_round(round)
    }
}

impl Pause {
    #[deprecated = "use `apply`"]
    pub fn ask(&self, request: PauseRequest, now: BootTime) {
        self.apply(request, now)
    }
}

impl Requests {
    #[deprecated = "use `not_forwarded`"]
    pub fn doubt(&self) -> Option<NotForwarded> {
        self.not_forwarded()
    }
}

impl Monitor {
    #[deprecated = "use `filter`"]
    pub fn show(&mut self, bytes: &[u8], frames: &[FrameEnd], out: &mut BytesMut) {
        self.filter(bytes, frames, out)
    }
}

impl Outbox {
    #[deprecated = "use `with_released`"]
    pub fn owing(bytes: BytesMut) -> Self {
        Self::with_released(bytes)
    }
}

impl ExpectedReplies {
    #[deprecated = "use `classify_reply`"]
    pub fn answered(&mut self, reply: &[u8]) -> ReplyClass {
        self.classify_reply(reply)
    }
}

impl Waiter {
    #[deprecated = "use `has_delivered_invalidations`"]
    pub fn has_told(&self, outbox: &Outbox, round: Round) -> bool {
        self.has_delivered_invalidations(outbox, round)
    }
}

impl ServerCommands {
    #[deprecated = "use `kind_of`"]
    pub fn asked(&self, head: &RequestHead) -> RequestKind {
        self.kind_of(head)
    }
}

impl ShareableCommands {
    #[deprecated = "use `connection_need`"]
    pub fn fit(&self, head: &RequestHead) -> ConnectionNeed {
        self.connection_need(head)
    }
    #[deprecated = "use `from_command_reply`"]
    pub fn of(reply: &Value) -> Self {
        Self::from_command_reply(reply)
    }
}

impl Gate {
    #[deprecated = "use `barrier_end`"]
    pub fn fenced_end(&self) -> BatchId {
        self.barrier_end()
    }
    #[deprecated = "use `on_barrier_reply`"]
    pub fn fenced(
        &mut self,
        batch: BatchId,
        barrier_offset: Offset,
        received_at: BootTime,
        round: Round,
    ) -> Result<(), BarrierWentBack> {
        self.on_barrier_reply(batch, barrier_offset, received_at, round)
    }
    #[deprecated = "use `confirmed_round`"]
    pub fn heard(&mut self, round: Round) {
        self.confirmed_round(round)
    }
    #[deprecated = "use `release_point`"]
    pub fn horizon(&self) -> ReleasePoint {
        self.release_point()
    }
}

impl CleanReads {
    #[deprecated = "use `command_table`"]
    pub fn keyed(&self) -> Option<&KeyedCommands> {
        self.command_table()
    }
}

impl Config {
    #[deprecated = "use `Arguments::from_process`"]
    pub fn from_process() -> Result<(Self, Source), ExitCode> {
        Self::from_process_with_zone().map(|(config, _, source)| (config, source))
    }
    #[deprecated = "use `Arguments::from_process`"]
    pub fn from_process_with_zone() -> Result<(Self, Option<Zone>, Source), ExitCode> {
        Arguments::from_process().map(|(arguments, source)| (arguments.config, arguments.zone, source))
    }
    #[deprecated = "use `Arguments::from_process`"]
    pub fn of_process() -> Result<(Self, Source), ExitCode> {
        Self::from_process()
    }
}

impl DirtyKeys {
    #[deprecated = "use `index_transaction`"]
    pub fn group(&mut self, bytes: Option<&[u8]>, end: Offset, command_table: Option<&KeyedCommands>) {
        self.index_transaction(bytes, end, command_table)
    }
}

// This type had these auto traits before it held a client of the journal.
impl std::panic::UnwindSafe for WriterLocation {}
impl std::panic::RefUnwindSafe for WriterLocation {}
