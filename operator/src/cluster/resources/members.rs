//! The pods that a broker group needs, and those that each lane leaves out. While a group shrinks, it needs more pods
//! than the spec asks for.

use mainstay_crds::{BrokerGroupStatus, group::MemberStatus};

use crate::names::LANE_PORTS;

const LANES: usize = LANE_PORTS.len();

/// The pods of one broker group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupPods {
    /// How many pods may have a member.
    pub possible: u32,
    /// How many pods there should be: those that the spec asks for, and those that may have a member.
    pub pods: u32,
    /// For each lane, whether it has a broker besides those that it should leave out.
    is_served: [bool; LANES],
}

impl GroupPods {
    /// A group that should have so many replicas. `status` is that of its `BrokerGroup`, if there is one.
    pub fn new(replicas: i32, status: Option<&BrokerGroupStatus>) -> Self {
        let replicas = replicas.unsigned_abs();
        let possible = status.and_then(BrokerGroupStatus::possible_members).unwrap_or(replicas);
        let members = status.map(|status| status.members.as_slice()).unwrap_or_default();
        let is_served = std::array::from_fn(|lane| {
            replicas as usize >= LANES
                && members.iter().filter_map(serving).any(|other| other % LANES != lane)
        });
        Self { possible, pods: replicas.max(possible), is_served }
    }

    /// Whether `lane` leaves out the broker with this ordinal.
    pub(super) fn is_left_out(self, ordinal: u32, lane: usize) -> bool {
        ordinal as usize % LANES == lane && self.is_served[lane]
    }
}

/// The ordinal of a member that clients can use. A pod on a lost node may count as ready for most of a minute, but only
/// members that answer have an epoch.
fn serving(member: &MemberStatus) -> Option<usize> {
    let (_, ordinal) = member.pod.rsplit_once('-')?;
    ordinal.parse().ok().filter(|_| member.ready && member.epoch.is_some())
}
