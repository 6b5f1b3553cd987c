//! Condition types and their reasons. The operator, the tests and the documentation use these names.

/// The spec is in force, every broker is ready and up to date, and every group has a leader.
pub const READY: &str = "Ready";
/// Every group has a leader that can commit.
pub const WRITABLE: &str = "Writable";
/// Losing any one leader or its node now would lose no acknowledged message, and another replica could take over.
pub const FAILOVER_READY: &str = "FailoverReady";
/// Present while a quarantine file contains the divergent log tail of a former leader.
pub const QUARANTINED: &str = "Quarantined";
/// Present while an object is not `Ready`, but may become so without a change of its spec.
pub const RECONCILING: &str = "Reconciling";
/// Present while an object cannot become `Ready` with its spec.
pub const STALLED: &str = "Stalled";

/// The status of a condition that is not true for this reason.
pub fn false_or_unknown(reason: &str) -> &'static str {
    match reason {
        reason::NOT_OBSERVED | reason::UNREACHABLE | reason::UNAUTHENTICATED => "Unknown",
        _ => "False",
    }
}

/// The condition by which kstatus, and so Helm and Flux, judges an object that is not `Ready` for this reason.
///
/// These tools may roll a release back as soon as it is `Stalled`. So a missing Secret or a taken name is not: another
/// object may be about to come or go.
pub fn reconciling_or_stalled(reason: &str) -> &'static str {
    match reason {
        reason::INVALID_SPEC | reason::IMMUTABLE_FIELD | reason::REFUSED_BY_BROKER => STALLED,
        _ => RECONCILING,
    }
}

/// Reasons of conditions and events.
pub mod reason {
    pub const AS_EXPECTED: &str = "AsExpected";
    pub const INVALID_SPEC: &str = "InvalidSpec";
    pub const IMMUTABLE_FIELD: &str = "ImmutableField";
    pub const NAME_TAKEN: &str = "NameTaken";
    pub const APPLY_FAILED: &str = "ApplyFailed";
    /// A Secret that the spec names does not exist or is not valid.
    pub const SECRET_UNUSABLE: &str = "SecretUnusable";
    /// Some brokers still run an outdated version or configuration.
    pub const ROLLING_OUT: &str = "RollingOut";
    /// Event: the operator has created the administrator's Secret.
    pub const ADMINISTRATOR_CREATED: &str = "AdministratorCreated";
    /// The members or the mode of a group are not those of the spec yet.
    pub const SCALING: &str = "Scaling";
    /// The operator has not looked yet, or the API server does not answer it.
    pub const NOT_OBSERVED: &str = "NotObserved";
    /// Brokers that may have a leader among them do not answer the operator.
    pub const UNREACHABLE: &str = "Unreachable";
    /// A broker refuses the operator's credentials, so the operator does not know its state.
    pub const UNAUTHENTICATED: &str = "Unauthenticated";
    /// A volume is smaller than the spec asks for. It is growing, or it cannot grow.
    pub const VOLUMES_TOO_SMALL: &str = "VolumesTooSmall";
    /// A volume does not have the storage class of the spec yet, or its claim is being deleted.
    pub const MOVING_VOLUMES: &str = "MovingVolumes";
    /// Event: brokers got a new certificate for the internal port, and only its authority is trusted from now on.
    pub const CERTIFICATE_REPLACED: &str = "CertificateReplaced";
    /// Event: a broker does not load the files that come before a new certificate.
    pub const CERTIFICATE_DELAYED: &str = "CertificateDelayed";
    /// The cluster of a topic, a consumer group or a user does not exist.
    pub const CLUSTER_UNAVAILABLE: &str = "ClusterUnavailable";
    /// The brokers refuse a topic, a consumer group or a user as it is declared, or its deletion.
    pub const REFUSED_BY_BROKER: &str = "RefusedByBroker";
    /// A topic, a consumer group or a user needs a change that not all brokers know yet.
    pub const WAITING_FOR_UPGRADE: &str = "WaitingForUpgrade";
    /// The Service of a broker group has no address for external clients yet.
    pub const NO_EXTERNAL_ADDRESS: &str = "NoExternalAddress";
    /// An administrator has paused the cluster, so its spec is not applied.
    pub const PAUSED: &str = "Paused";
    /// An administrator has stopped all brokers.
    pub const HIBERNATED: &str = "Hibernated";
    /// An administrator has fenced a broker.
    pub const FENCED: &str = "Fenced";
    pub const BROKERS_NOT_READY: &str = "BrokersNotReady";
    pub const NO_LEADER: &str = "NoLeader";
    pub const NO_WRITE_QUORUM: &str = "NoWriteQuorum";
    /// A leader, or a follower that it needs to commit, has no disk space for new messages.
    pub const NOT_ENOUGH_DISK_SPACE: &str = "NotEnoughDiskSpace";
    /// The stored messages fill the memory of some replica.
    pub const NOT_ENOUGH_MEMORY: &str = "NotEnoughMemory";
    /// The disk of a leader, or of a follower that it needs to commit, does not answer.
    pub const DISK_HUNG: &str = "DiskHung";
    pub const SINGLE_REPLICA: &str = "SingleReplica";
    pub const TOO_FEW_REPLICAS: &str = "TooFewReplicas";
    /// A follower that a failover would need cannot take over, for example because it is catching up.
    pub const FOLLOWERS_NOT_READY: &str = "FollowersNotReady";
    /// Too few replicas would be left without the leader's node.
    pub const SAME_NODE: &str = "SameNode";
    /// No follower has all log entries of an Async leader.
    pub const UNSHIPPED_TAIL: &str = "UnshippedTail";
    /// A divergent log tail is in quarantine.
    pub const TAIL_PUT_ASIDE: &str = "TailPutAside";
    pub const ELECTION_BLOCKED: &str = "ElectionBlocked";
}
