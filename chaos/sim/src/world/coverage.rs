//! Coverage counters. A mark that stays at zero over many seeds is a blind spot of the simulation.

macro_rules! marks {
    ($( $(#[$meta:meta])* $name:ident = $text:literal, )*) => {
        /// Something that should happen sometimes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mark { $( $(#[$meta])* $name, )* }

        impl Mark {
            /// Every mark, in the order of declaration.
            pub const ALL: &'static [Self] = &[ $( Self::$name, )* ];

            /// Its key in a summary.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $( Self::$name => $text, )* }
            }
        }
    };
}

marks! {
    Entries = "log_entries",
    Elections = "elections",
    ProposalsVanished = "proposals_vanished",
    ProposalsToNobody = "proposals_to_nobody",
    DeposedWithQuestions = "leader_deposed_with_questions_in_flight",
    ConfirmationRefused = "confirmation_refused",
    ShortReports = "short_reports",
    UnknownBases = "short_reports_with_an_unknown_base",
    Heartbeats = "heartbeats_of_quiet_nodes",
    ControllersCrashed = "controllers_crashed",
    SitesDark = "sites_dark",
    SnapshotsRestored = "snapshots_restored",
    MachinesSuspended = "machines_suspended",
    AgentsPaused = "agents_paused",
    AgentsCrashed = "agents_crashed",
    AttemptsAdopted = "attempts_adopted",
    NodesRebooted = "nodes_rebooted",
    BurnIns = "burn_ins",
    GpusQuarantined = "gpus_quarantined",
    XidsOnAttempts = "xids_on_attempts",
    GpusSpared = "gpus_spared_by_the_breaker",
    BurnInsWanted = "burn_ins_wanted",
    BurnInsInterrupted = "burn_ins_interrupted",
    RetestsPermitted = "retests_permitted",
    PermitsEnded = "permits_ended_with_their_node",
    InventoryShrunk = "inventory_shrunk",
    RequestsCreated = "requests_created",
    TemporaryNodesEnrolled = "temporary_nodes_enrolled",
    RequestsClosed = "requests_closed",
    RequestsDeleted = "requests_deleted",
    DuplicateAllocations = "duplicate_allocations",
    AllocationsLost = "allocations_lost_by_their_cluster",
    AgentsNeverStarted = "temporary_agents_that_never_started",
    AgentsRefused = "late_or_repeated_agents_refused",
    StartedOnTemporaryNodes = "started_on_temporary_nodes",
    GuestsOnTemporaryNodes = "guests_on_temporary_nodes",
    CutsNode = "cuts_node",
    CutsSite = "cuts_site",
    CutsOneWay = "cuts_one_way",
    SitesMoved = "sites_moved",
    AddressesAgreed = "addresses_agreed",
    OldAddressesHeard = "old_addresses_heard_after_new_ones",
    PeersOutOfReach = "questions_without_a_way_to_their_peer",
    CutWhileHandingOff = "cut_while_handing_off",
    JobsAcknowledged = "jobs_acknowledged",
    SubmitsRepeated = "submits_repeated",
    JobsFinished = "jobs_finished",
    JobsCancelled = "jobs_cancelled",
    JobsLost = "jobs_lost",
    JobsRefused = "jobs_refused",
    JobsArchived = "jobs_archived",
    JobsRestarted = "jobs_restarted",
    RequeuesAtHome = "requeues_at_home",
    RequeuesAtPeers = "requeues_at_peers",
    OwnCancels = "own_cancels",
    LimitsReached = "time_limits_reached",
    LimitsChanged = "time_limits_changed",
    JobsReshaped = "jobs_reshaped",
    TermsChanged = "terms_changed",
    ProcessesStarted = "processes_started",
    GuestsStarted = "guests_started",
    NeedyGuestsStarted = "guests_started_that_ask_for_more_than_gpus",
    BesideGuestsStarted = "guests_started_that_ask_for_cpu_or_memory",
    LoneGuestsStarted = "guests_started_alone_on_their_nodes",
    NetworksShared = "networks_shared_within_an_account",
    NetworkRefusals = "loans_refused_for_a_taken_network",
    IsolatedGuestsStarted = "guests_started_where_isolation_is_required",
    GangsStarted = "gang_parts_started",
    AttemptsRepeated = "attempts_after_the_first",
    Fenced = "fenced_by_deadline",
    LoanExpiredRunning = "loan_expired_while_running",
    FencedByAgentlessSupervisor = "fenced_while_agent_paused",
    OrphansEnded = "orphans_ended",
    NodesSuspected = "nodes_suspected",
    NodesRestored = "nodes_restored",
    NodesReleased = "nodes_released",
    PeersSuspected = "peers_suspected",
    PeersRestored = "peers_restored",
    PeersReleased = "peers_released",
    ReleasesHeld = "releases_held",
    PlansDropped = "assignments_dropped",
    GrantsMade = "grants_made",
    GrantsRecalled = "grants_recalled",
    GpusReclaimed = "gpus_reclaimed",
    GrantsReturned = "grants_returned",
    GrantsExpired = "grants_expired",
    LoansDrawn = "loans_drawn",
    LoansWithdrawn = "loans_withdrawn_unheard",
    GuestsRefused = "guests_refused",
    GuestsForgotten = "guests_forgotten",
    LateResultsKept = "late_results_kept",
    ResultsAcrossLives = "results_across_agent_lives",
    FinishedDuringCut = "finished_while_suspected",
    WaitedOut = "wait_jobs_ran_while_suspected",
    CancelsWhileRunning = "cancels_while_running",
    Drains = "drains",
    Evictions = "nodes_left_at_a_deadline",
    NodesRemoved = "nodes_removed",
    NodesFenced = "nodes_fenced",
    RebootCommands = "reboot_commands_run",
    RebootsEnded = "requested_reboots_ended",
    SharedTokensUsed = "shared_tokens_used",
    UsersAdded = "users_added",
    UsersLowered = "users_lowered",
    UsersRemoved = "users_removed",
    Logins = "logins",
    KeysRevoked = "keys_of_users_revoked",
    JobRequestsOfUsers = "submissions_and_cancels_of_users",
    RequestsOvertaken = "requests_overtaken_by_a_loss_of_rights",
    SignOnChanged = "sign_on_settings_changed",
    SignIns = "sign_ins",
    UsersAddedBySignIn = "users_added_by_a_sign_in",
    UsersChangedBySignIn = "users_changed_by_a_sign_in",
    SignInsWithoutMappings = "sign_ins_of_users_that_an_admin_added",
    SignInsRepeated = "sign_ins_repeated",
    SignInsReplayed = "sign_ins_replayed",
    SignInsOvertaken = "sign_ins_overtaken_by_a_change",
    GatewaysOvertaken = "sign_ins_overtaken_by_the_loss_of_their_gateway",
    SessionsEnded = "sessions_ended",
    MappedAccountsPurged = "mapped_accounts_purged",
    BusyNodesRevoked = "nodes_revoked_with_jobs",
    NodeKeysRefused = "reports_refused_for_their_key",
    ListUpdatesAccepted = "list_updates_accepted",
    ListUpdatesRefused = "list_updates_refused",
    ListsMerged = "lists_merged",
    BatchesFetched = "batches_fetched_after_restores",
    SitesRestored = "sites_restored_from_backups",
    ControllersRolledBack = "controllers_rolled_back",
    RollbacksNoticed = "rollbacks_noticed",
    FalseRevisionsClaimed = "false_revisions_claimed",
    PeerReportsRefused = "peer_reports_refused",
    QuotasSet = "quotas_set",
    SignalsSet = "signals_set",
    DataRead = "processes_started_that_read_data",
    QuotaBinds = "waiting_jobs_bound_by_quota",
    NodesKept = "plans_with_nodes_kept",
    Preemptions = "rooms_made_by_preemption",
    JobsPreempted = "jobs_preempted",
    RepairsAtHome = "gangs_repaired_at_home",
    RepairsAtPeers = "gangs_repaired_at_peers",
    Reclaims = "jobs_preempted_by_equals_for_a_guarantee",
    PreemptedForGood = "jobs_preempted_as_often_as_may_be",
    StalePreemptions = "preemptions_refused_by_the_log",
    JobsDisplaced = "jobs_displaced",
    JobsReturning = "jobs_called_back_to_free_gpus",
    JobsDeferred = "jobs_called_back_to_wait",
    StartedBeside = "jobs_started_on_kept_nodes",
    ReservationsMade = "reservations_made",
    StartedOnReserved = "jobs_started_on_reserved_nodes",
    DemandingStarted = "parts_started_that_demand_proofs",
    DemandingGuestsStarted = "guests_started_that_demand_proofs",
    DependentsStarted = "parts_started_after_other_jobs",
    CpuJobsStarted = "parts_started_without_gpus",
    ContainersStarted = "parts_started_in_containers",
    GuestsRecalled = "guests_recalled",
    RecalledForOwnJobs = "guests_recalled_for_own_jobs",
    RecallsWithCut = "recalls_during_a_cut",
    RecallsWithElection = "recalls_during_a_leader_change",
    RecallsWithOwnEnd = "recalled_guests_that_ended_by_themselves",
    RecallsWithRenewal = "recalls_during_a_renewal",
    RecallsWithLeave = "recalls_during_a_leave",
    PeersRemoved = "peers_removed",
    TagsMoved = "images_pulled_again_by_digest",
    CheckpointsSaved = "checkpoint_parts_saved",
    CheckpointsRecorded = "checkpoint_parts_recorded",
    CheckpointsRestored = "parts_launched_with_a_checkpoint",
    ResumedFromStop = "resumed_from_the_checkpoint_of_a_stop",
    ResumedFromShards = "resumed_from_the_shards_of_a_stop",
    ResultsRecorded = "result_parts_recorded",
    LoansWithFiles = "loans_drawn_after_a_copy_of_files",
    StopsWhileSaving = "stops_while_checkpoints_move",
    KillsWhileSaving = "kills_while_checkpoints_move",
    CrashesWhileMoving = "crashes_while_files_move",
    CutsWhileMoving = "cuts_while_files_move",
    StoresCrashed = "stores_crashed",
    StoreDisksLost = "store_disks_lost",
    PartsSentAgain = "parts_sent_again",
    CopiesDropped = "copies_dropped",
    LatePartsRefused = "late_parts_refused",
    FileWaitsExpired = "waits_for_silent_holders_ended",
    ReadsTimedOut = "parts_refused_for_lack_of_a_store",
    FoldersDeleted = "folders_deleted",
    DriversStarted = "drivers_started",
    FixedPortsAtHome = "gangs_with_fixed_ports_at_home",
    FixedPortsAtPeers = "gangs_with_fixed_ports_at_peers",
    FixedPortsRepaired = "gangs_with_fixed_ports_repaired",
    MastersDecided = "results_decided_by_masters",
    WorkersDecided = "workers_failed_before_masters",
    PassedFieldsPlaced = "jobs_with_passed_fields_placed",
    StartupsMetered = "init_containers_metered",
    StartupsFailed = "init_containers_failed",
    ProofsVerified = "proofs_of_peers_verified",
    ProofsRefused = "proofs_of_peers_refused",
    VersionsPushed = "data_versions_pushed",
    ReadersRemoved = "data_readers_removed",
    DataSetsRemoved = "data_sets_removed",
    OwnersPurged = "data_owners_purged",
    DataRefusals = "jobs_refused_for_a_mount_or_a_bucket",
    MountsAtPeers = "mounts_at_peers",
    MountsOfReaders = "mounts_of_other_accounts",
    MountsOfOldVersions = "mounts_of_replaced_versions",
    MountsOfBoundSets = "mounts_that_some_site_may_not_have",
    DataEvicted = "data_folders_evicted",
    InputsSpared = "evictions_refused_for_a_job",
    ResultsSpared = "evictions_refused_for_an_export",
    PrefetchesAtHome = "prefetches_at_home",
    PrefetchesAtPeers = "prefetches_at_peers",
    PrefetchesStalled = "prefetches_stalled",
    PrefetchesFailed = "prefetches_failed",
    CacheHits = "input_cache_hits",
    CachedCopiesRemoved = "obsolete_copies_removed_from_nodes",
    GuestCopiesRemoved = "obsolete_copies_removed_from_hosts",
    ImportsDone = "imports_done",
    ImportsReused = "imports_read_by_later_attempts",
    ExportsDone = "exports_done",
    ExportsQueued = "exports_behind_an_earlier_one",
    BucketTriesFailed = "bucket_tries_failed",
    BucketTasksMoved = "bucket_tasks_moved_to_another_store",
    CrashesWithBucketTries = "crashes_during_bucket_tries",
    KeysDelivered = "messages_with_bucket_keys",
    SetupsFailed = "setup_steps_failed",
    SetupBarriersPassed = "gang_parts_released_after_setup",
    PlacedBelowFullSize = "elastic_attempts_below_full_size",
    ShrunkByRecall = "elastic_jobs_shrunk_by_a_recall",
    ShrunkByPreemption = "elastic_jobs_shrunk_by_a_preemption",
    ShrunkByFailure = "elastic_jobs_shrunk_by_a_failure",
    GrownAtHome = "elastic_jobs_grown_at_home",
    GrownAtPeers = "elastic_jobs_grown_at_peers",
    GrowthsWithoutGain = "elastic_growths_without_a_gain",
    GrowthsAwaited = "elastic_growths_awaited_after_faults",
    ElasticOnEngines = "elastic_parts_on_engines",
    ElasticAtOlderPeers = "elastic_parts_at_older_peers",
    ResumedAtAnotherSize = "resumed_from_the_shards_of_another_size",
    NetworkChecksRequested = "network_checks_requested",
    PairsPassed = "pair_checks_passed",
    PairsFailed = "pair_checks_failed",
    SwitchesFailed = "switches_failed",
    NodesWithdrawn = "nodes_withdrawn_by_checks",
    GangsStoppedByChecks = "gangs_stopped_by_checks",
    NodesBlamed = "node_failures_recorded",
}

/// How often each mark was hit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Coverage {
    counts: Vec<u64>,
}

impl Default for Coverage {
    fn default() -> Self {
        Self { counts: vec![0; Mark::ALL.len()] }
    }
}

impl Coverage {
    pub(crate) fn mark(&mut self, mark: Mark) {
        self.add(mark, 1);
    }

    pub(crate) fn add(&mut self, mark: Mark, count: u64) {
        if let Some(at) = Mark::ALL.iter().position(|it| *it == mark) {
            self.counts[at] += count;
        }
    }

    pub(crate) fn count(&self, mark: Mark) -> u64 {
        Mark::ALL.iter().position(|it| *it == mark).map_or(0, |at| self.counts[at])
    }

    /// Adds another run's counts.
    pub fn merge(&mut self, other: &Self) {
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
    }

    /// Every mark and its count.
    pub fn iter(&self) -> impl Iterator<Item = (Mark, u64)> {
        Mark::ALL.iter().copied().zip(self.counts.iter().copied())
    }
}
