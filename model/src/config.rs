//! What is searched: how large the world is, which faults may happen, and which rule of the protocol is broken on purpose.

/// An enumeration whose members have names on the command line.
macro_rules! named {
    ($(#[$about:meta])* $kind:ident { $($(#[doc = $doc:literal])+ $member:ident = $name:literal,)+ }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $kind {
            $($(#[doc = $doc])+ $member,)+
        }

        impl $kind {
            /// Each member, with its name and what it is.
            pub const ALL: &'static [($kind, &'static str, &'static str)] =
                &[$(($kind::$member, $name, concat!($($doc),+)),)+];

            /// The member of that name.
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().find(|(_, known, _)| *known == name).map(|(member, ..)| *member)
            }
        }
    };
}

named! {
    /// What may go wrong, or be asked for, a given number of times.
    Fault {
        /// Another node leads the journal. Entries that are not committed may be lost.
        LeaderChange = "leader",
        /// A server is killed, and starts again as a replica of its replay.
        ServerKilled = "server",
        /// A proxy is killed, and starts again.
        ProxyKilled = "proxy",
        /// The capture link is cut.
        LinkCut = "cut",
        /// Somebody makes a server the replica of another one, then a master again.
        Elsewhere = "elsewhere",
        /// Somebody promotes a replica.
        Promoted = "promoted",
        /// A message between a cell and the journal is lost.
        MessageLost = "lost",
        /// An append is sent again although it is still on its way.
        SentTwice = "twice",
        /// The server writes bytes that come from no client.
        Noise = "noise",
        /// The server's backlog no longer reaches back to what capture needs.
        BacklogOverrun = "backlog",
        /// The serving cell is asked to hand over.
        HandOver = "handover",
        /// A replica is not fed for so long that its cell gives the epoch back.
        FeedStalls = "stall",
        /// A replay feeds its server no more, while the cell's proxy lives on.
        ReplayHangs = "hang",
        /// Another program answers at the address of a cell that does not serve.
        StrangerAtAddress = "stranger",
        /// A proxy starts, and first hears a node of another cluster that has no quorum.
        NodeOfOtherCluster = "other_cluster",
        /// A client connects to a replica itself, and not to a proxy.
        DirectClient = "direct",
    }
}

/// How many kinds of faults there are.
pub(crate) const FAULTS: usize = Fault::ALL.len();

named! {
    /// A rule of the protocol that is broken on purpose: each must lead to a counterexample.
    Bug {
        /// An append is admitted by what the leader knows when it proposes it, not in log order (H1).
        AdmitsAtProposal = "admits_at_proposal",
        /// A repeated append is known by its offset alone (H2).
        RepeatedByOffset = "repeated_by_offset",
        /// A claim is granted although the lease was renewed since the leader decided (H1).
        ClaimIgnoresRenewals = "claim_ignores_renewals",
        /// A grant does not count as a renewal, so two claims in flight are both granted (H1).
        GrantIsNoRenewal = "grant_is_no_renewal",
        /// A new leader does not wait for a lease that its predecessor may have renewed.
        LeaderDoesNotWait = "leader_does_not_wait",
        /// A reply leaves without a lease or a quorum's word (H14).
        ReleasesWithoutLease = "releases_without_lease",
        /// A lease counts that was valid when the request was sent on, before the barrier was answered (H14).
        LeaseBeforeBarrier = "lease_before_barrier",
        /// A quorum's word counts whenever it was asked for (H14).
        AnyRoundCounts = "any_round_counts",
        /// The holder counts its lease from the answer, not from the request (H14).
        LeaseFromAnswer = "lease_from_answer",
        /// The success of a repeated append renews the lease (H14).
        RepeatedRenews = "repeated_renews",
        /// A live master is resumed by a session record that was read before the grant.
        ResumesByOldRecord = "resumes_by_old_record",
        /// The cell serves before the lineage names its server's history.
        ServesBeforeLineage = "serves_before_lineage",
        /// The session record is written after the promotion.
        RecordsAfterPromotion = "records_after_promotion",
        /// A replica is promoted before it holds all of the journal (H16).
        PromotesTooEarly = "promotes_too_early",
        /// A replica is promoted whose link is down (H16).
        PromotesWithoutLink = "promotes_without_link",
        /// The barrier's answer is believed whatever process gives it (H9).
        BarrierOfAnyProcess = "barrier_of_any_process",
        /// The barrier's answer is believed whatever history it is of (H9).
        BarrierWithoutReplid = "barrier_without_replid",
        /// The answer to a write is not held.
        DoesNotHold = "does_not_hold",
        /// An append may come under a history that the lineage does not end with.
        AppendsUnderAnyReplid = "appends_under_any_replid",
        /// A live master is resumed whatever process it is. The replid tells it all the same: a second belt.
        ResumesAnyProcess = "resumes_any_process",
        /// A former master is known by its newest replid alone, which the lineage may never have had.
        KnownByNewestReplid = "known_by_newest_replid",
        /// A master from which capture can't go on is tried again, not fed anew.
        TriesCaptureForEver = "tries_capture_for_ever",
        /// A cell that hands over gives its lease back while it still owes answers.
        ReleasesBeforeLastReply = "releases_before_last_reply",
        /// A cell that has given its lease back goes on serving.
        ServesAfterRelease = "serves_after_release",
        /// A request that another cell has passed on is passed on again (H18).
        ForwardsTwice = "forwards_twice",
        /// A request whose connection to the serving cell broke is sent to a cell again.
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

/// A world, as large as it may become.
#[derive(Clone, Debug)]
pub struct Config {
    /// Writes that clients send.
    pub writes: u8,
    /// Reads that clients send.
    pub reads: u8,
    /// Epochs that may be granted.
    pub epochs: u8,
    /// Proxies. One is a cell alone; the third one stands in front of the first one's server.
    pub proxies: u8,
    /// Requests to the journal that may be on their way at once.
    pub messages: u8,
    /// Ticks of the clock that a lease lasts.
    pub lease: u8,
    /// Whether nobody serves at first. Otherwise cell 0 does, and cell 1 follows.
    pub starts_idle: bool,
    /// Whether a killed server may come back with a part of its data.
    pub keeps_data: bool,
    /// Whether clients also connect to cells that do not serve.
    pub forwards: bool,
    /// Whether a client may answer its read from its cache.
    pub caches: bool,
    /// Whether the clock stands still, and a cell that hands over waits for everybody: then no client may miss its answer.
    pub is_calm: bool,
    /// Whether a cell that hands over first has its server write nothing by itself any more.
    pub pauses: bool,
    /// Whether each cell must be able to serve again, from a sample of the moments, if nothing fails any more.
    pub recovers: bool,
    /// Whether only what a client can see counts as wrong.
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
    /// The default world, changed by words such as `writes=2`, `handover=1` or `bug=does_not_hold`.
    ///
    /// # Errors
    /// When a word means nothing.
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

    /// What the state has room for.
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
