//! The faults. Each has a one-line description of what goes wrong, and the component whose rule it breaks.

/// The component whose rule a fault breaks. Its tests should notice the fault first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Component {
    /// The log and the other files on the disk.
    Storage,
    /// Votes, commits and leases.
    Consensus,
    /// Rules of groups in mode `async`: forced promotion, quarantine, the operator's lease.
    Forced,
    /// Topics, deliveries, acknowledgements.
    Messaging,
    /// The replica around consensus core, log and state machine.
    Replica,
    /// The operator's decisions.
    Operator,
}

macro_rules! faults {
    ($($component:ident { $(#[doc = $description:literal] $fault:ident,)* })*) => {
        /// A mistake that can be planted.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Fault {
            $($(#[doc = $description] $fault,)*)*
        }

        impl Fault {
            /// All faults.
            pub const ALL: &[Self] = &[$($(Self::$fault,)*)*];

            /// The name to use in the environment variable.
            pub const fn name(self) -> &'static str {
                match self {
                    $($(Self::$fault => stringify!($fault),)*)*
                }
            }

            /// One line about what goes wrong.
            pub fn description(self) -> &'static str {
                match self {
                    $($(Self::$fault => $description.trim_ascii(),)*)*
                }
            }

            pub const fn component(self) -> Component {
                match self {
                    $($(Self::$fault)|* => Component::$component,)*
                }
            }
        }
    };
}

faults! {
    Storage {
        /// Batches are reported durable without an fdatasync.
        SkipFsync,
        /// A failed fdatasync is retried, and its success is trusted.
        RetryFsync,
        /// A directory is not synced after a file in it was created, renamed or deleted.
        ForgetFolderSync,
        /// A state file replaces the old one before it is synced to the disk.
        RenameUnsynced,
        /// The checkpoint says durable before the fdatasync.
        EarlyCheckpoint,
        /// The writer reports a batch durable before the fdatasync.
        ReportBeforeFsync,
        /// Data that can be read after a restart is believed to be durable and not written again.
        TrustPageCache,
        /// Damage in the middle of the log is truncated like a torn tail.
        CutDamage,
        /// The checksum of a batch is not compared.
        SkipChecksum,
        /// A truncation begins without the checkpoint that lets recovery complete it.
        SkipTruncationCheckpoint,
        /// The prefix of the log is truncated without storing the new log start offset.
        LeaveLogStartUnstored,
    }
    Consensus {
        /// A batch commits with one copy fewer than the write quorum.
        SmallWriteQuorum,
        /// A candidate wins an election with one vote too few.
        SmallElectionQuorum,
        /// A follower accepts batches of a leader from an older epoch.
        AcceptStaleEpoch,
        /// A member votes for a candidate whose log is behind.
        VoteForStaleLog,
        /// A vote is sent before it is stored.
        VoteBeforeStoring,
        /// A restarted follower ignores the lease that it may have given to a leader.
        IgnoreLeaseAfterRestart,
        /// A leader serves after its lease has expired.
        ServeAfterLease,
        /// A lease starts when the answer arrives, not when the heartbeat was sent.
        LeaseFromAnswer,
        /// A follower takes a refused connection for proof that its leader is dead, and does not wait for the lease.
        UnreachableEndsLease,
        /// A leader that switches to long leases relies on them also for messages that asked for a short one.
        LongLeaseUnasked,
        /// A leader serves although it has allowed its successor to start an election at once.
        ServeAfterRelease,
        /// A batch of an older epoch commits by counting its copies.
        CommitOldEpoch,
        /// A leader counts its own copy of batches that it has not persisted.
        CountUnpersisted,
        /// A follower acknowledges batches that it has not persisted.
        AcknowledgeUnpersisted,
        /// A follower treats entries as committed that differ from the leader's.
        DeliverUncommitted,
        /// A delayed append with fewer batches truncates later ones, even if they are committed.
        TruncateCommitted,
        /// A member votes as usual although it has lost acknowledged entries.
        VoteAfterLoss,
        /// A member that lost entries counts as caught up before its leader knows of the loss.
        CatchUpEarly,
        /// A leader still counts the copies that a member has lost.
        CountLost,
        /// During a membership change, only the quorum of the new voters counts.
        NewQuorumOnly,
        /// A learner becomes a voter before it has caught up.
        LearnerCountsEarly,
        /// A member accepts a forced promotion while the mode changes from or to Async.
        PromoteDuringChange,
        /// A change from Async ends although a member that lacks it may still be promoted by force.
        LeaveAsyncEarly,
    }
    Forced {
        /// A forced promotion does not wait for the lease that this node has given to another leader.
        PromoteWithinLease,
        /// The divergent tail of a deposed leader is discarded instead of quarantined.
        DiscardTail,
    }
    Messaging {
        /// A broker group replaces a topic or consumer group that the metadata group has updated.
        ReplaceUpdated,
        /// A message overtakes earlier ones of its message group when the number of queues has changed.
        ForgetMovedGroups,
        /// A message is redelivered shortly before its visibility timeout ends.
        EarlyRedelivery,
        /// A redelivery does not count as an attempt.
        AttemptNotCounted,
        /// A receipt handle is accepted although a newer delivery has replaced it.
        AcceptReplacedHandle,
        /// An acknowledged message is delivered again.
        DeliverAcknowledged,
        /// A receive that has reached its limit skips the next message.
        SkipMessage,
        /// A snapshot does not include messages in flight.
        ForgetInFlight,
        /// Retention deletes one batch too many.
        TrimOneTooMany,
        /// A message of a message group is delivered while an earlier one of the group is in flight.
        FifoOvertakes,
        /// A message that is sent again with the same id is stored twice.
        StoreTwice,
        /// A message is dropped as a duplicate of another message with the same id.
        DropSameId,
        /// A delayed message is delivered a second too early.
        DeliverEarly,
        /// A recalled message is delivered.
        IgnoreRecall,
        /// A rollback delivers the half message.
        CommitRolledBack,
        /// A message enters the dead-letter queue twice.
        DeadLetterTwice,
        /// A message enters the dead-letter queue one attempt too early.
        OneAttemptLess,
        /// A resent dead letter reaches every consumer group of its topic.
        ResendToEveryGroup,
        /// A resent dead letter can be resent again.
        ResendTwice,
        /// A consumer continues at an offset from a lost end of the log.
        TrustStaleOffset,
        /// A topic that is created again uses the offsets of the deleted one.
        ReuseOffsets,
        /// A classic consumer that runs overwrites a reset with its own offset.
        UndoReset,
        /// A new classic consumer group gets no offset in an empty queue, and begins after its first messages.
        SkipFirstMessages,
        /// A leader trusts its own wall clock, even if it jumps or all others disagree.
        BelieveOneClock,
        /// Delayed messages are due by the timestamp of the log, which stays ahead after clocks were corrected.
        ReleaseByTimestamp,
    }
    Replica {
        /// A leader answers as soon as it has persisted a batch itself.
        AnswerEarly,
        /// A leader accepts and delivers messages without holding the lease.
        IgnoreLease,
        /// The voted epoch is not stored although the core asked for it.
        LeaveVoteUnstored,
        /// A tail that the core wants quarantined is discarded.
        LeaveTailUnsaved,
        /// A send with an unknown outcome is reported as not stored.
        TellUnknownAsRefused,
        /// The prefix of the log is truncated without a snapshot that covers it.
        TruncateUncovered,
        /// A replica whose log is reset does not record the loss of acknowledged entries.
        ResetUncounted,
        /// The marker of a snapshot transfer is cleared when the transfer starts.
        ClearMarkerEarly,
        /// A tail that the leader lacks is discarded when the log is reset.
        DropResetTail,
        /// Messages are deleted before they are consumed.
        TrimUnconsumed,
        /// The state keeps the effects of batches that were truncated.
        KeepOverriddenState,
        /// A replica does not notice that its log is gone.
        MissLostLog,
        /// A leader never releases due messages.
        NeverReleaseDue,
        /// A broker group keeps the topics that the metadata group has deleted.
        KeepDeletedTopics,
        /// A leader that has refused messages for lack of space never accepts any again.
        RefuseForEver,
        /// A leader lets the state grow beyond the memory limit of a follower.
        IgnoreSmallerLimit,
    }
    Operator {
        /// The operator gives a lease to a leader while that of the previous leader may still run.
        OverlappingLeases,
        /// The operator orders a promotion while a lease that it has given may still run.
        PromoteEarly,
        /// An order reuses the epoch of the previous order.
        ReuseOrderEpoch,
        /// The operator gives up the volume of an Async leader whose node is lost.
        GiveUpLeadersVolume,
    }
}

impl Fault {
    /// The fault with that name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|fault| fault.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_found_by_their_exact_name() {
        for fault in Fault::ALL {
            assert_eq!(Fault::named(fault.name()), Some(*fault));
            assert!(fault.description().ends_with('.') && !fault.description().contains('\n'));
        }
        assert_eq!(Fault::named("skipfsync"), None);
        assert!(Fault::ALL.len() >= 20);
    }
}
