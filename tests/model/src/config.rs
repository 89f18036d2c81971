//! Defines the settings for a search of the model's states: the size of the modelled system (the *world*), its faults, and the rules that
//! are broken on purpose.

/// Defines an enum whose variants have names on the command line. Their doc comments are the help text.
macro_rules! named {
    ($(#[$about:meta])* $kind:ident { $($(#[doc = $doc:literal])+ $member:ident = $name:literal,)+ }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $kind {
            $($(#[doc = $doc])+ $member,)+
        }

        impl $kind {
            /// Each variant, with its name and its description.
            pub const ALL: &'static [($kind, &'static str, &'static str)] =
                &[$(($kind::$member, $name, concat!($($doc),+)),)+];

            /// Returns the variant with this name.
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().find(|(_, known, _)| *known == name).map(|(member, ..)| *member)
            }
        }
    };
}

named! {
    /// A fault or an outside request. The settings limit how often each happens.
    Fault {
        /// Another node becomes the journal's leader. Entries that are not committed may be lost.
        LeaderChange = "leader",
        /// A server is killed, and starts again as a replica of its replay.
        ServerKilled = "server",
        /// A proxy is killed, and starts again.
        ProxyKilled = "proxy",
        /// The capture link is cut.
        LinkCut = "cut",
        /// An outsider makes a server the replica of another server, then a master again.
        Elsewhere = "elsewhere",
        /// An outsider promotes a replica.
        Promoted = "promoted",
        /// A message between a cell and the journal is lost.
        MessageLost = "lost",
        /// An append is sent again while it is still in flight.
        SentTwice = "twice",
        /// The server adds bytes to its replication stream that no client's write caused.
        Noise = "noise",
        /// The server's backlog no longer holds the bytes that capture needs.
        BacklogOverrun = "backlog",
        /// The serving cell is asked to hand over.
        HandOver = "handover",
        /// A replica gets no data for so long that its cell releases the lease.
        FeedStalls = "stall",
        /// A replay stops feeding its server, while the cell's proxy keeps running.
        ReplayHangs = "hang",
        /// While a cell is not serving, another program answers at that cell's address.
        StrangerAtAddress = "stranger",
        /// A proxy starts, and the first node that it reaches belongs to another cluster. That cluster has no quorum.
        NodeOfOtherCluster = "other_cluster",
        /// A client connects directly to a replica, and not to a proxy.
        DirectClient = "direct",
    }
}

/// The number of kinds of faults.
pub(crate) const FAULTS: usize = Fault::ALL.len();

named! {
    /// A rule of the protocol that is broken on purpose. The search finds a counterexample for each bug, unless another rule prevents the
    /// same failure.
    Bug {
        /// The leader checks an append when proposing it, instead of checking appends in log order (H1).
        AdmitsAtProposal = "admits_at_proposal",
        /// A repeated append is recognized by its offset alone (H2).
        RepeatedByOffset = "repeated_by_offset",
        /// The leader proposes a claim for the lease. Before the claim is applied, the current holder renews the lease. The claim is still
        /// granted (H1).
        ClaimIgnoresRenewals = "claim_ignores_renewals",
        /// A grant does not count as a renewal, so two claims in flight are both granted (H1).
        GrantIsNoRenewal = "grant_is_no_renewal",
        /// A new leader does not wait for the expiry of a lease that the previous leader may have renewed.
        LeaderDoesNotWait = "leader_does_not_wait",
        /// A reply is sent to the client although neither a valid lease nor a quorum round allows it (H14).
        ReleasesWithoutLease = "releases_without_lease",
        /// A reply is released under a lease that expired before the barrier's reply arrived (H14).
        LeaseBeforeBarrier = "lease_before_barrier",
        /// A quorum round releases a reply even if the round began before the barrier's reply arrived (H14).
        AnyRoundCounts = "any_round_counts",
        /// The holder measures its lease from the time it received the response, not from the time it sent the request (H14).
        LeaseFromAnswer = "lease_from_answer",
        /// The success of a repeated append renews the lease (H14).
        RepeatedRenews = "repeated_renews",
        /// A proxy resumes a running master, relying on a session record that it read before it was granted the lease.
        ResumesByOldRecord = "resumes_by_old_record",
        /// The cell serves before the lineage records its server's replid.
        ServesBeforeLineage = "serves_before_lineage",
        /// The session record is written after the promotion.
        RecordsAfterPromotion = "records_after_promotion",
        /// A replica is promoted before it holds the whole journal (H16).
        PromotesTooEarly = "promotes_too_early",
        /// A replica is promoted although its link is down (H16).
        PromotesWithoutLink = "promotes_without_link",
        /// The barrier's reply is accepted from any server process (H9).
        BarrierOfAnyProcess = "barrier_of_any_process",
        /// The barrier's reply is accepted with any replid (H9).
        BarrierWithoutReplid = "barrier_without_replid",
        /// The reply to a write is not held.
        DoesNotHold = "does_not_hold",
        /// An append is admitted although its replid is not the last in the lineage.
        AppendsUnderAnyReplid = "appends_under_any_replid",
        /// A proxy resumes a running master without checking that it is the same process. The check of the replid prevents the same
        /// failure.
        ResumesAnyProcess = "resumes_any_process",
        /// A former master is recognized only by its newest replid, although the lineage may never have recorded that replid.
        KnownByNewestReplid = "known_by_newest_replid",
        /// When capture can't continue, the proxy retries for ever and does not resync the server.
        TriesCaptureForEver = "tries_capture_for_ever",
        /// A cell that hands over releases its lease while clients still wait for replies.
        ReleasesBeforeLastReply = "releases_before_last_reply",
        /// A cell keeps serving after it has released its lease.
        ServesAfterRelease = "serves_after_release",
        /// A request that another cell has forwarded is forwarded again (H18).
        ForwardsTwice = "forwards_twice",
        /// When the connection to the serving cell breaks, a forwarded request is sent again.
        ForwardsAgain = "forwards_again",
        /// A standby forwards to a program that has not confirmed the writer's holder id (H26).
        ForwardsWithoutProof = "forwards_without_proof",
        /// A proxy keeps the first cluster id that it hears, although no quorum has confirmed it (H26).
        PinsUnconfirmedCluster = "pins_unconfirmed_cluster",
        /// A promotion leaves the server's other clients connected (H27).
        PromotionKeepsClients = "promotion_keeps_clients",
        /// A cell keeps the lease although its takeover makes no progress (H18).
        KeepsLeaseWithoutProgress = "keeps_lease_without_progress",
        /// A caching client stays connected after the lease has lapsed (H30).
        KeepsCachingClients = "keeps_caching_clients",
    }
}

/// The bounds and options of a world.
#[derive(Clone, Debug)]
pub struct Config {
    /// The number of writes that clients send.
    pub writes: u8,
    /// The number of reads that clients send.
    pub reads: u8,
    /// The highest epoch that may be granted.
    pub epochs: u8,
    /// The number of proxies. One proxy gives one cell, and two proxies give two cells. A third proxy shares the first proxy's server.
    pub proxies: u8,
    /// The number of requests to the journal that may be in flight at once.
    pub messages: u8,
    /// The length of a lease, in clock ticks.
    pub lease: u8,
    /// Whether the world starts with no cell serving. Otherwise cell 0 serves, and cell 1 is its standby.
    pub starts_idle: bool,
    /// Whether a killed server may come back with a part of its data.
    pub keeps_data: bool,
    /// Whether clients also connect to cells that do not serve.
    pub forwards: bool,
    /// Whether a client may answer its read from its cache.
    pub caches: bool,
    /// Whether the clock stands still and a handover waits for all clients. In such a calm world, every client must get its reply.
    pub is_calm: bool,
    /// Whether a cell pauses its server's own writes, such as the expiry of keys, before it hands over.
    pub pauses: bool,
    /// Whether to check, for a sample of states, that each cell can serve again if nothing else fails.
    pub recovers: bool,
    /// Whether to report only the violations that a client can observe.
    pub clients_only: bool,
    pub(crate) faults: [u8; FAULTS],
    bugs: u32,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            writes: 1,
            reads: 1,
            epochs: 2,
            proxies: 2,
            messages: 2,
            lease: 1,
            starts_idle: false,
            keeps_data: false,
            forwards: false,
            caches: false,
            is_calm: false,
            pauses: false,
            recovers: false,
            clients_only: false,
            faults: [0; FAULTS],
            bugs: 0,
        }
    }
}

impl Config {
    /// Returns the default world, changed by words such as `writes=2`, `handover=1` or `bug=does_not_hold`.
    ///
    /// # Errors
    /// When a word is unknown or malformed, or a number is out of range.
    pub fn parse(words: &str) -> Result<Config, String> {
        let mut config = Config::default();
        for word in words.split_whitespace() {
            config.set(word)?;
        }
        Ok(config)
    }

    fn set(&mut self, word: &str) -> Result<(), String> {
        let (key, value) = word
            .split_once('=')
            .ok_or(format!("{word}: it should be key=value"))?;
        if key == "bug" {
            let bug = Bug::named(value).ok_or(format!("{value}: there is no such bug"))?;
            self.bugs |= 1 << bug as u32;
            return Ok(());
        }
        let number: u8 = value.parse().map_err(|e| format!("{word}: {e}"))?;
        match key {
            "writes" => self.writes = number,
            "reads" => self.reads = number,
            "epochs" => self.epochs = number,
            "proxies" => self.proxies = number,
            "messages" => self.messages = number,
            "lease" => self.lease = number,
            "idle" => self.starts_idle = number > 0,
            "data" => self.keeps_data = number > 0,
            "forwards" => self.forwards = number > 0,
            "caches" => self.caches = number > 0,
            "calm" => self.is_calm = number > 0,
            "pauses" => self.pauses = number > 0,
            "recovers" => self.recovers = number > 0,
            "clients_only" => self.clients_only = number > 0,
            _ => {
                let fault = Fault::named(key).ok_or(format!("{key}: there is no such setting"))?;
                self.faults[fault as usize] = number;
            }
        }
        self.check_sizes()
    }

    /// Checks that the world fits in the fixed-size state.
    fn check_sizes(&self) -> Result<(), String> {
        let fits = self.writes <= 3
            && self.reads <= 3
            && self.epochs <= 4
            && (1..=3).contains(&self.proxies)
            && (1..=3).contains(&self.messages);
        let most = "at most 3 writes, 3 reads, 4 epochs, 3 proxies and 3 messages, and at least one of both";
        fits.then_some(()).ok_or(most.to_owned())
    }

    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.bugs >> bug as u32 & 1 == 1
    }
}
