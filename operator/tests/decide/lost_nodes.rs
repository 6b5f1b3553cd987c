//! Lost Kubernetes nodes: a volume is given up only if the others have its messages, and the status names the way out.

use mainstay_crds::actions::Activity;
use mainstay_operator::group::decide::{
    GroupDecision,
    action::GroupAction,
    decide,
    lost_nodes::{self, Finding, Stranded},
    memory::Memory,
    observed::{Mode, Observed, PodState, Role, Tail},
    volumes::{ClaimState, OutdatedClaim},
};
use proptest::prelude::*;

use crate::groups::*;

const COMMAND: &str = "kubectl --namespace shop delete pvc data-orders-0-1 --wait=false && \
                       kubectl --namespace shop delete pod orders-0-1 --force --wait=false";

/// The broker falls silent, and its pod is on this node or cannot be scheduled.
fn strand(observed: &mut Observed, ordinal: usize, node: Option<&str>, finding: &Finding) {
    let member = &mut observed.members[ordinal];
    member.report = None;
    let pod = member.pod.as_mut().expect("has a pod");
    (pod.ready, pod.node) = (false, node.map(str::to_owned));
    if node.is_none() {
        pod.state = PodState::Unscheduled("no node fits".to_owned());
    }
    let answer = |query| Stranded { query, namespace: "shop".to_owned(), finding: finding.clone() };
    observed.stranded = lost_nodes::queries(observed).into_iter().map(answer).collect();
}

fn lose(observed: &mut Observed, ordinal: usize) {
    let finding = Finding::VolumeLost { node: "worker".to_owned(), claim_version: "7".to_owned() };
    strand(observed, ordinal, None, &finding);
}

fn deleted(decision: &GroupDecision) -> Vec<&str> {
    let mut members = Vec::new();
    for action in &decision.actions {
        if let GroupAction::DeleteClaim { member, .. } = action {
            members.push(member.as_str());
        }
    }
    members
}

/// The decision after the observation has lasted for two minutes.
fn later(observed: &Observed, memory: &Memory) -> GroupDecision {
    let first = decide(observed, memory, at(10_000));
    assert!(deleted(&first).is_empty(), "the node may be registered again at once");
    decide(observed, &first.memory, at(130_000))
}

fn ready(decision: &GroupDecision) -> &str {
    &decision.status.conditions.iter().find(|one| one.type_ == "Ready").expect("is there").message
}

fn tail() -> Tail {
    Tail { file: "q".to_owned(), records: 1, batches: 1, bytes: 1, first_index: 1, last_index: 1 }
}

#[test]
fn the_lost_volume_of_a_follower_is_given_up_with_one_event() {
    for (mode, replicas) in [(Mode::Raft, 3), (Mode::Raft, 5), (SYNC, 3), (Mode::Async, 2), (Mode::Async, 3)]
    {
        let (mut observed, memory) = converged(mode, replicas);
        lose(&mut observed, 1);
        let decision = later(&observed, &memory);
        assert_eq!(deleted(&decision), ["orders-0-1"], "{mode:?}");
        assert_eq!(events(&decision), ["GivingUpVolume"]);
        assert!(events(&decide(&observed, &decision.memory, at(131_000))).is_empty());
    }
}

#[test]
fn a_volume_that_may_be_needed_stays_and_the_status_names_the_command() {
    let troubles: [fn(&mut Observed); 9] = [
        |observed| lose(observed, 2),
        |observed| report_of(observed, 0).writable = false,
        |observed| report_of(observed, 0).changing = true,
        |observed| report_of(observed, 2).catching_up = true,
        |observed| report_of(observed, 2).last_epoch.number -= 1,
        |observed| report_of(observed, 2).node = node_id(9),
        |observed| observed.actions.activity = Activity::Paused,
        |observed| observed.wanted.mode = SYNC,
        |observed| {
            let (member, version) = ("orders-0-2".to_owned(), "1".to_owned());
            observed.outdated_claims.push(OutdatedClaim { member, version, state: ClaimState::Deleting });
        },
    ];
    for (number, trouble) in troubles.into_iter().enumerate() {
        let (mut observed, memory) = converged(Mode::Raft, 5);
        lose(&mut observed, 1);
        trouble(&mut observed);
        let decision = later(&observed, &memory);
        assert!(deleted(&decision).is_empty(), "trouble {number}");
        assert!(ready(&decision).contains(COMMAND), "trouble {number}: {}", ready(&decision));
    }
}

#[test]
fn the_volume_of_the_only_replica_stays() {
    let (mut observed, memory) = converged(Mode::Raft, 1);
    lose(&mut observed, 0);
    let decision = later(&observed, &memory);
    assert!(deleted(&decision).is_empty() && ready(&decision).contains("the only replica"));
}

#[test]
fn the_volume_of_an_async_leader_stays() {
    for (mode, expected) in [(Mode::Async, 0), (Mode::Raft, 1)] {
        let (_, memory) = converged(mode, 3);
        let mut observed = led(mode, 3, 1, 2);
        lose(&mut observed, 0);
        // A new operator does not remember who has led.
        for memory in [memory, Memory::new(at(0))] {
            assert_eq!(deleted(&later(&observed, &memory)).len(), expected, "{mode:?}");
        }
    }
}

#[test]
fn a_volume_with_quarantined_messages_stays_also_under_a_new_operator() {
    let (mut observed, memory) = converged(Mode::Raft, 3);
    report_of(&mut observed, 1).quarantined.push(tail());
    let seen = decide(&observed, &memory, at(5000));
    lose(&mut observed, 1);
    assert!(deleted(&later(&observed, &seen.memory)).is_empty());
    execute(&mut observed, &seen.actions);
    assert!(deleted(&later(&observed, &Memory::new(at(0)))).is_empty());
}

#[test]
fn a_finding_about_a_pod_that_has_found_a_node_since_does_not_count() {
    let (mut observed, memory) = converged(Mode::Raft, 3);
    lose(&mut observed, 1);
    observed.members[1].pod.as_mut().expect("has a pod").node = Some("worker".to_owned());
    assert!(deleted(&later(&observed, &memory)).is_empty());
}

#[test]
fn ready_names_the_terminating_pod_its_node_and_the_way_out() {
    let node = || "worker".to_owned();
    for (finding, command) in [
        (Finding::NotReady { node: node() }, "kubectl taint node worker node.kubernetes.io/out-of-service="),
        (Finding::PodLost { node: node() }, "delete pod orders-0-1 --force"),
        (Finding::Forbidden, COMMAND),
    ] {
        let (mut observed, memory) = converged(Mode::Raft, 3);
        strand(&mut observed, 1, Some("worker"), &finding);
        observed.members[1].pod.as_mut().expect("has a pod").deleting = true;
        let decision = later(&observed, &memory);
        let message = ready(&decision);
        assert!(message.contains("orders-0-1 is terminating on node worker"), "{message}");
        assert!(message.contains(command) && deleted(&decision).is_empty(), "{message}");
    }
}

#[test]
fn an_operator_that_may_not_read_nodes_warns_of_a_volume_that_is_needed() {
    for (replicas, is_needed) in [(1, true), (3, false)] {
        let (mut observed, memory) = converged(Mode::Raft, replicas);
        strand(&mut observed, replicas as usize - 1, None, &Finding::Forbidden);
        let decision = later(&observed, &memory);
        let message = ready(&decision);
        assert!(message.contains("may not read nodes") && message.contains("delete pvc"), "{message}");
        assert_eq!(message.contains("the only replica"), is_needed, "{message}");
        assert_eq!(message.contains("messages that only it has"), is_needed, "{message}");
    }
}

#[test]
fn a_new_operator_knows_from_the_status_which_leader_an_async_follower_has_followed() {
    for (candidate, expected) in [(1, 1), (3, 0)] {
        let (mut observed, memory) = converged(Mode::Async, 3);
        report_of(&mut observed, 1).last_epoch.candidate = candidate;
        let seen = decide(&observed, &memory, at(3000));
        execute(&mut observed, &seen.actions);
        lose(&mut observed, 1);
        let silent = decide(&observed, &Memory::new(at(0)), at(4000));
        execute(&mut observed, &silent.actions);
        assert_eq!(deleted(&later(&observed, &Memory::new(at(0)))).len(), expected, "{candidate}");
    }
}

/// A group that needs every replica and has lost the volume of `orders-0-1`. Member 0 leads, and cannot commit.
fn all_needed(replicas: u64, former_leader: usize) -> (Observed, Memory) {
    let mode = Mode::Sync { min_in_sync: replicas as u32 };
    let before = decide(&led(mode, replicas, former_leader, 1), &Memory::new(at(0)), at(0));
    let mut observed = led(mode, replicas, 0, 1 + former_leader as u64);
    execute(&mut observed, &before.actions);
    lose(&mut observed, 1);
    let leader = report_of(&mut observed, 0);
    (leader.serving, leader.writable) = (false, false);
    observed.members[0].pod.as_mut().expect("has a pod").ready = false;
    (observed, before.memory)
}

#[test]
fn a_group_that_needs_every_replica_gives_up_the_volume_and_gets_a_forced_membership() {
    for (replicas, former_leader) in [(2, 0), (2, 1), (3, 0), (3, 1)] {
        let (mut observed, memory) = all_needed(replicas, former_leader);
        let decision = later(&observed, &memory);
        assert_eq!(deleted(&decision), ["orders-0-1"], "{replicas} {former_leader}");
        observed.members[1].report = Some(report(9, Role::Learner));
        let waiting = decide(&observed, &decision.memory, at(140_000));
        assert!(events(&decide(&observed, &waiting.memory, at(150_000))).contains(&"MembershipNamed"));
    }
}

#[test]
fn a_group_that_needs_every_replica_keeps_the_volume_if_the_others_may_lack_messages() {
    let troubles: [fn(&mut Observed); 6] = [
        |observed| report_of(observed, 0).catching_up = true,
        |observed| report_of(observed, 2).catching_up = true,
        |observed| report_of(observed, 0).changing = true,
        |observed| report_of(observed, 0).write_quorum = 2,
        |observed| report_of(observed, 0).role = Role::Follower,
        |observed| lose(observed, 2),
    ];
    for (number, trouble) in troubles.into_iter().enumerate() {
        let (mut observed, memory) = all_needed(3, 0);
        trouble(&mut observed);
        assert!(deleted(&later(&observed, &memory)).is_empty(), "trouble {number}");
    }
}

/// The epoch that wrote an entry, and its index.
type Entry = (u64, usize);

/// Three replicas with their real logs, of which the operator sees only reports.
struct Model {
    mode: Mode,
    /// The leader of each epoch from 1 on.
    leaders: Vec<usize>,
    logs: [Vec<Entry>; 3],
    quarantines: [Vec<Entry>; 3],
    acknowledged: Vec<Entry>,
    is_lost: [bool; 3],
    catching_up: [bool; 3],
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Append,
    Replicate(usize),
    Elect(usize),
    Lose(usize),
    /// A follower loses the end of its log, with flush Async.
    LosePower(usize),
    /// The status is not always written.
    Reconcile {
        is_written: bool,
    },
    RestartOperator,
}

impl Model {
    fn leader(&self) -> usize {
        *self.leaders.last().expect("there is an epoch")
    }

    fn take(&mut self, step: Step) {
        let leader = self.leader();
        match step {
            Step::Append if !self.is_lost[leader] => {
                let entry = (self.leaders.len() as u64, self.logs[leader].len());
                self.logs[leader].push(entry);
            }
            Step::Replicate(to) if !self.is_lost[leader] && !self.is_lost[to] => {
                let log = self.logs[leader].clone();
                let cut = self.logs[to].iter().filter(|entry| !log.contains(entry));
                self.quarantines[to].extend(cut.filter(|entry| self.acknowledged.contains(entry)));
                self.logs[to] = log;
                self.catching_up[to] = false;
            }
            Step::Elect(new) if !self.is_lost[new] => {
                let has_all = self.acknowledged.iter().all(|entry| self.logs[new].contains(entry));
                if self.mode == Mode::Async || has_all {
                    self.leaders.push(new);
                    self.take(Step::Append);
                }
            }
            Step::LosePower(member) if member != leader && !self.is_lost[member] => {
                self.logs[member].truncate(1);
                self.catching_up[member] = true;
            }
            Step::Lose(member) => self.is_lost[member] = true,
            _ => {}
        }
        for entry in &self.logs[self.leader()] {
            let copies = self.logs.iter().filter(|log| log.contains(entry)).count();
            if copies >= self.mode.write_quorum(3) && !self.acknowledged.contains(entry) {
                self.acknowledged.push(*entry);
            }
        }
    }

    fn observe(&self) -> Observed {
        let mut observed = led(self.mode, 3, self.leader(), self.leaders.len() as u64);
        for (ordinal, log) in self.logs.iter().enumerate() {
            let report = report_of(&mut observed, ordinal);
            let (number, _) = *log.last().expect("is not empty");
            report.last_epoch = epoch(number, self.leaders[number as usize - 1] as u64 + 1);
            (report.last_index, report.persisted_index) = (log.len() as u64, log.len() as u64);
            report.quarantined = self.quarantines[ordinal].iter().map(|_| tail()).collect();
            report.catching_up = self.catching_up[ordinal];
            if self.is_lost.iter().filter(|is_lost| !**is_lost).count() < self.mode.write_quorum(3) {
                (report.serving, report.writable) = (false, false);
            }
        }
        for ordinal in (0..3).filter(|ordinal| self.is_lost[*ordinal]) {
            lose(&mut observed, ordinal);
        }
        observed
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => Just(Step::Append),
        10 => (0..3_usize).prop_map(Step::Replicate),
        2 => (0..3_usize).prop_map(Step::Elect),
        1 => (0..3_usize).prop_map(Step::Lose),
        1 => (0..3_usize).prop_map(Step::LosePower),
        10 => proptest::bool::weighted(0.7).prop_map(|is_written| Step::Reconcile { is_written }),
        1 => Just(Step::RestartOperator),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    /// Whatever happens between its observations, the operator gives up a volume only if both other replicas are there
    /// and have every acknowledged entry of that volume.
    #[test]
    fn no_acknowledged_message_is_given_up(
        mode in prop_oneof![Just(Mode::Raft), Just(SYNC), Just(Mode::Sync { min_in_sync: 3 }), Just(Mode::Async), Just(Mode::Async)],
        steps in proptest::collection::vec(any_step(), 20..60),
    ) {
        let mut model = Model {
            mode,
            leaders: vec![0],
            logs: std::array::from_fn(|_| vec![(1, 0)]),
            quarantines: Default::default(),
            acknowledged: vec![(1, 0)],
            is_lost: [false; 3],
            catching_up: [false; 3],
        };
        let mut recorded = model.observe().recorded;
        let mut memory = Memory::new(at(0));
        for (round, step) in (1_u64..).zip(steps) {
            let now = at(round * 11_000);
            model.take(step);
            match step {
                Step::Reconcile { .. } => {}
                Step::RestartOperator => memory = Memory::new(now),
                _ => continue,
            }
            let observed = Observed { recorded: recorded.clone(), ..model.observe() };
            let decision = decide(&observed, &memory, now);
            for name in deleted(&decision) {
                let lost = observed.member(name).expect("is a member").ordinal;
                let held = model.logs[lost].iter().chain(&model.quarantines[lost]);
                for entry in held.filter(|entry| model.acknowledged.contains(entry)) {
                    for other in (0..3).filter(|other| *other != lost) {
                        prop_assert!(!model.is_lost[other] && model.logs[other].contains(entry), "{:?}", entry);
                    }
                }
            }
            if matches!(step, Step::Reconcile { is_written: true }) {
                recorded = decision.status;
            }
            memory = decision.memory;
        }
    }
}
