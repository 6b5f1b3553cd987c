//! Candidates: who campaigns, and when a campaign is won.
//!
//! Most campaigns start with a pre-vote, which asks whether members would vote, so that a candidate that cannot win
//! does not disturb the group. Only leadership transfers and forced promotions go without. A candidate votes for itself
//! under the same rule as for others: not before the lease that it gave to the old leader has ended. A candidate whose
//! log may lack entries may campaign too, but needs the votes of all members.

use mainstay_planted::{Fault, planted};
use mainstay_record::{EntryId, Epoch, NodeId};

use crate::core::{Core, RoleState};
use crate::election::lease::FollowerLease;
use crate::fingerprint::Fingerprinter;
use crate::membership::voters::Voters;
use crate::{Action, Message, Moment, Problem, VoteRequest, VoteResponse};

/// Why a node campaigns, and until when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The leader is silent, or the successor of this leader did not take over. Tries again with a higher epoch until
    /// `until`.
    LeaderSilent { until: Moment },
    /// The leader transferred its leadership to this node.
    Transfer,
    /// The operator ordered a campaign for this epoch.
    Ordered { expires: Moment },
    /// The operator ordered a forced promotion. The candidate waits for answers until `answers_until`.
    Forced { expires: Moment, answers_until: Moment },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    PreVote,
    Vote,
}

#[derive(Debug, Clone)]
pub(crate) struct Campaign {
    pub(crate) epoch: Epoch,
    cause: Cause,
    phase: Phase,
    /// Epoch of the leader that released its lease for this campaign.
    released: Option<Epoch>,
    /// Other members that voted for this node in this phase.
    votes: Vec<NodeId>,
    /// Other members whose vote counts only if all members vote for this node.
    conditional_votes: Vec<NodeId>,
    /// Other members that answered in this phase.
    answers: Vec<NodeId>,
    /// The former leader, if this node cannot connect to it. A forced promotion does not wait for its answer.
    unreachable: Option<NodeId>,
    /// Members that had already voted for a higher epoch.
    voted_higher: Vec<NodeId>,
    /// A member with a better log that is itself catching up. It stops a forced promotion only once every member has
    /// answered, because it could lead then.
    ahead: Option<(NodeId, EntryId)>,
    resend_at: Moment,
    deadline: Moment,
}

impl Campaign {
    /// `caught_up`: whether the candidate may win without waiting for the remaining answers.
    pub(crate) fn wakeup(&self, follower_lease: &FollowerLease, caught_up: bool) -> Moment {
        let at = self.resend_at.min(self.deadline);
        match self.cause {
            Cause::Forced { answers_until, .. } if caught_up => {
                at.min(answers_until.max(follower_lease.end()))
            }
            _ => at,
        }
    }

    pub(crate) fn add_to(&self, fingerprint: &mut Fingerprinter<'_>) {
        let Self {
            epoch,
            cause,
            phase,
            released,
            votes,
            conditional_votes,
            answers,
            unreachable,
            voted_higher,
            ahead,
            resend_at,
            deadline,
        } = self;
        fingerprint.epoch(*epoch);
        match *cause {
            Cause::LeaderSilent { until } => fingerprint.word(1).until(until),
            Cause::Transfer => fingerprint.word(2),
            Cause::Ordered { expires } => fingerprint.word(3).until(expires),
            Cause::Forced { expires, answers_until } => {
                fingerprint.word(4).until(expires).until(answers_until)
            }
        };
        fingerprint.word(u64::from(*phase == Phase::Vote)).epoch(released.unwrap_or_default());
        fingerprint.nodes(votes).nodes(conditional_votes).nodes(answers).nodes(voted_higher);
        fingerprint.nodes(unreachable.as_slice());
        let (node, last) = ahead.map_or((0, EntryId::ZERO), |(node, last)| (node.get(), last));
        fingerprint.word(node).entry(last).until(*resend_at).until(*deadline);
    }

    /// Whether a message from the leader of `epoch` ends the campaign. An ordered campaign goes on until it expires,
    /// because a leader may still reach its followers while their answers are lost.
    pub(crate) fn yields_to(&self, epoch: Epoch) -> bool {
        match (self.cause, self.phase) {
            (Cause::Ordered { .. }, Phase::PreVote) => epoch >= self.epoch,
            _ => true,
        }
    }
}

fn add_once(list: &mut Vec<NodeId>, node: NodeId) {
    if !list.contains(&node) {
        list.push(node);
    }
}

impl Core {
    /// Campaigns for the next free epoch. A leader that has released its lease passes its own epoch as `released`.
    pub(crate) fn start_election(&mut self, released: Option<Epoch>, now: Moment, out: &mut Vec<Action>) {
        let timeout = self.config.timing.election.end.saturating_mul(10);
        let until = if self.may_start_election() { Moment::NEVER } else { now.plus(timeout) };
        self.start_campaign(
            self.next_epoch(),
            Cause::LeaderSilent { until },
            Phase::PreVote,
            released,
            now,
            out,
        );
    }

    /// Campaigns after a leadership transfer from the leader of epoch `released`.
    pub(crate) fn start_transfer_election(&mut self, released: Epoch, now: Moment, out: &mut Vec<Action>) {
        self.start_campaign(self.next_epoch(), Cause::Transfer, Phase::Vote, Some(released), now, out);
    }

    pub(crate) fn start_ordered_election(
        &mut self,
        epoch: Epoch,
        expires: Moment,
        released: Option<Epoch>,
        now: Moment,
        out: &mut Vec<Action>,
    ) {
        self.start_campaign(epoch, Cause::Ordered { expires }, Phase::PreVote, released, now, out);
    }

    pub(crate) fn start_forced_promotion(
        &mut self,
        epoch: Epoch,
        expires: Moment,
        now: Moment,
        out: &mut Vec<Action>,
    ) {
        let answers_until = now.plus(self.config.timing.heartbeat.saturating_mul(3));
        self.start_campaign(epoch, Cause::Forced { expires, answers_until }, Phase::Vote, None, now, out);
    }

    fn next_epoch(&self) -> Epoch {
        Epoch::new(self.highest.max(self.hard.voted_epoch).number + 1, self.node())
    }

    fn start_campaign(
        &mut self,
        epoch: Epoch,
        cause: Cause,
        phase: Phase,
        released: Option<Epoch>,
        now: Moment,
        out: &mut Vec<Action>,
    ) {
        let timeout = self.jitter.within(&self.config.timing.election);
        let deadline = match cause {
            Cause::LeaderSilent { until } => now.plus(timeout).min(until),
            Cause::Transfer => now.plus(timeout),
            Cause::Ordered { expires } | Cause::Forced { expires, .. } => expires,
        };
        self.state = RoleState::Candidate(Campaign {
            epoch,
            cause,
            phase,
            released,
            votes: Vec::new(),
            conditional_votes: Vec::new(),
            answers: Vec::new(),
            unreachable: None,
            voted_higher: Vec::new(),
            ahead: None,
            resend_at: now.plus(self.config.timing.heartbeat),
            deadline,
        });
        if phase == Phase::Vote {
            self.vote_for_itself(epoch, out);
        }
        self.request_votes(out);
        self.advance_campaign(now, out);
    }

    fn vote_for_itself(&mut self, epoch: Epoch, out: &mut Vec<Action>) {
        self.raise_voted_epoch(epoch, out);
        self.follower = None;
    }

    /// Asks every member that has not voted for this node yet.
    fn request_votes(&self, out: &mut Vec<Action>) {
        let RoleState::Candidate(campaign) = &self.state else { return };
        let request = VoteRequest {
            epoch: campaign.epoch,
            pre_vote: campaign.phase == Phase::PreVote,
            membership: self.membership().version(),
            last: self.log.last(),
            released: campaign.released,
            forced: matches!(campaign.cause, Cause::Forced { .. }),
        };
        for to in self.peers().filter(|peer| !campaign.votes.contains(peer)) {
            out.push(Action::Send { to, message: Message::VoteRequest(request) });
        }
    }

    pub(crate) fn vote_response(
        &mut self,
        from: NodeId,
        response: VoteResponse,
        now: Moment,
        out: &mut Vec<Action>,
    ) {
        self.note_epoch(response.highest);
        if !self.membership().contains(from) || from == self.node() {
            return;
        }
        let own_last = self.log.last();
        let RoleState::Candidate(campaign) = &mut self.state else { return };
        let pre_vote = campaign.phase == Phase::PreVote;
        if campaign.epoch != response.epoch || pre_vote != response.pre_vote {
            return;
        }
        add_once(&mut campaign.answers, from);
        if response.granted {
            add_once(&mut campaign.votes, from);
            campaign.conditional_votes.retain(|other| *other != from);
        } else if response.if_all {
            if !campaign.votes.contains(&from) {
                add_once(&mut campaign.conditional_votes, from);
            }
        } else if response.highest >= campaign.epoch {
            add_once(&mut campaign.voted_higher, from);
        }
        if matches!(campaign.cause, Cause::Forced { .. }) && response.last > own_last {
            let epoch = campaign.epoch;
            if response.if_all {
                campaign.ahead = campaign.ahead.max(Some((from, response.last)));
            } else {
                self.give_up(Problem::Behind { epoch, node: from, last: response.last }, now);
                return;
            }
        }
        self.advance_campaign(now, out);
    }

    pub(crate) fn stop_waiting_for(&mut self, peer: NodeId, now: Moment, out: &mut Vec<Action>) {
        if let RoleState::Candidate(campaign) = &mut self.state
            && matches!(campaign.cause, Cause::Forced { .. })
            && self.log.last().epoch.leader() == Some(peer)
        {
            campaign.unreachable = Some(peer);
            self.advance_campaign(now, out);
        }
    }

    /// Moves on to the vote, wins or gives up, depending on the answers so far.
    fn advance_campaign(&mut self, now: Moment, out: &mut Vec<Action>) {
        let RoleState::Candidate(campaign) = &self.state else { return };
        let epoch = campaign.epoch;
        let has_won = self.has_won(campaign);
        let answered = |node| node == self.node() || campaign.answers.contains(&node);
        match (campaign.cause, campaign.phase) {
            (Cause::Forced { answers_until, .. }, _) => {
                let all_answered = self.membership().members().iter().all(|node| answered(*node));
                let is_awaited = |node: &NodeId| !answered(*node) && campaign.unreachable != Some(*node);
                let awaits_answers =
                    now < answers_until && self.membership().members().iter().any(is_awaited);
                if !campaign.voted_higher.is_empty() {
                    self.give_up(Problem::Overtaken { epoch, highest: self.highest }, now);
                } else if let (true, Some((node, last))) = (all_answered, campaign.ahead) {
                    self.give_up(Problem::Behind { epoch, node, last }, now);
                } else if (now >= self.follower_lease.end() || planted(Fault::PromoteWithinLease))
                    && !awaits_answers
                    && (self.integrity.caught_up || has_won)
                {
                    self.become_leader(epoch, now, out);
                }
            }
            (Cause::Ordered { .. }, _) if self.cannot_win(campaign) => {
                self.give_up(Problem::Overtaken { epoch, highest: self.highest }, now);
            }
            (cause, Phase::PreVote) => {
                // A leader without a write quorum would be useless, so do not depose the current leader for it.
                let can_write =
                    |voters: &Voters| voters.count(answered) >= self.membership().copies_to_commit(voters);
                let is_useful = !matches!(cause, Cause::LeaderSilent { .. })
                    || self.membership().voter_sets().all(can_write);
                if has_won && is_useful && !self.follower_lease.blocks(campaign.released, now) {
                    let released = campaign.released;
                    self.start_campaign(epoch, cause, Phase::Vote, released, now, out);
                }
            }
            (_, Phase::Vote) if has_won => self.become_leader(epoch, now, out),
            (_, Phase::Vote) => {}
        }
    }

    /// Whether this node has enough votes: an election quorum, or all members if some of them are catching up.
    fn has_won(&self, campaign: &Campaign) -> bool {
        let small = usize::from(planted(Fault::SmallElectionQuorum));
        let voted = |node| node == self.node() || campaign.votes.contains(&node);
        let has_quorum = self
            .membership()
            .voter_sets()
            .all(|voters| voters.count(voted) + small >= self.membership().votes_to_win(voters));
        let voted_if_all = |node: &NodeId| voted(*node) || campaign.conditional_votes.contains(node);
        let all_voted = self.membership().members().iter().all(voted_if_all);
        (self.integrity.caught_up && has_quorum) || all_voted
    }

    /// Whether too few members are left that could vote for this epoch.
    fn cannot_win(&self, campaign: &Campaign) -> bool {
        let may_vote = |node: NodeId| !campaign.voted_higher.contains(&node);
        let too_few = |voters: &Voters| voters.count(may_vote) < self.membership().votes_to_win(voters);
        let all_needed = !self.integrity.caught_up && !campaign.voted_higher.is_empty();
        all_needed || self.membership().voter_sets().any(too_few)
    }

    fn give_up(&mut self, problem: Problem, now: Moment) {
        self.problem = Some(problem);
        self.problem_since = now;
        self.become_follower(now);
    }

    pub(crate) fn candidate_tick(&mut self, now: Moment, out: &mut Vec<Action>) {
        let highest = self.highest;
        let RoleState::Candidate(campaign) = &mut self.state else { return };
        let pre_vote = campaign.phase == Phase::PreVote;
        let (epoch, released) = (campaign.epoch, campaign.released);
        let stale = pre_vote && highest.number >= epoch.number;
        let resend = now >= campaign.resend_at;
        if resend {
            campaign.resend_at = now.plus(self.config.timing.heartbeat);
        }
        match campaign.cause {
            Cause::LeaderSilent { until } if now >= until => self.become_follower(now),
            Cause::LeaderSilent { .. } if now >= campaign.deadline || (resend && stale) => {
                let epoch = self.next_epoch();
                let Some(cause) = self.campaign_cause() else { return };
                self.start_campaign(epoch, cause, Phase::PreVote, released, now, out);
            }
            Cause::Transfer if now >= campaign.deadline => self.become_follower(now),
            Cause::Ordered { .. } | Cause::Forced { .. } if now >= campaign.deadline => {
                let caught_up = self.integrity.caught_up;
                self.give_up(
                    if caught_up { Problem::Expired { epoch } } else { Problem::NotCaughtUp { epoch } },
                    now,
                );
            }
            _ => {
                if resend {
                    self.request_votes(out);
                }
                self.advance_campaign(now, out);
            }
        }
    }

    pub(crate) fn campaign_cause(&self) -> Option<Cause> {
        match &self.state {
            RoleState::Candidate(campaign) => Some(campaign.cause),
            _ => None,
        }
    }
}
