//! The rules of the group reconciler on hand-made observations, in each mode, and their properties on random ones. Also
//! the loop around them, with simulated calls.

mod conditions;
mod elections;
mod forced_membership;
mod groups;
mod host;
mod lost_nodes;
mod manual;
mod membership;
mod promotion;
mod properties;
mod reconciler;
mod refusals;
mod rollout;
mod scaling;
mod scaling_waits;
mod status;
mod succession;
mod unknown;
mod volumes;

use mainstay_operator::group::decide::{
    HEALTHY_INTERVAL, LEASE_INTERVAL, action::GroupAction, decide, observed::Mode,
};

use groups::*;

#[test]
fn a_group_in_the_desired_state_needs_no_actions() {
    for (mode, replicas) in
        [(Mode::Raft, 1), (Mode::Raft, 3), (SYNC, 3), (SYNC, 2), (Mode::Async, 2), (Mode::Async, 3)]
    {
        let (observed, mut memory) = converged(mode, replicas);
        for round in 3..40 {
            let decision = decide(&observed, &memory, at(round * 1000));
            let left: Vec<_> = decision
                .actions
                .iter()
                .filter(|action| !matches!(action, GroupAction::GrantLease { .. }))
                .collect();
            assert!(left.is_empty(), "{mode:?}: {left:?}");
            assert_eq!(
                decision.requeue_after,
                if mode == Mode::Async { LEASE_INTERVAL } else { HEALTHY_INTERVAL }
            );
            memory = decision.memory;
        }
    }
}
