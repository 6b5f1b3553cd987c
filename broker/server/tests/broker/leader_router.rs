//! What a follower concludes from the leader's response to an admin call. The tests play the leader's part.

use std::cell::Cell;
use std::future::pending;
use std::time::{Duration, Instant};

use mainstay_record::GroupId;
use mainstay_service::{Error, Reason, RetryRule};
use tonic::{Code, Status};

use crate::support::{Group, Plan, soon, until};

type Responded = Result<(), Status>;

const FOLLOWER: usize = 1;

async fn start() -> Group {
    let group = Group::start(Plan::raft()).await;
    group.lead(0).await;
    group.until_all_follow().await;
    group
}

async fn forward(
    group: &Group,
    retry: RetryRule<Responded>,
    deadline: Instant,
    leader: impl AsyncFn() -> Responded,
) -> Result<Responded, Error> {
    let local = || async { panic!("the follower leads") };
    group.router(FOLLOWER).run_admin(GroupId::METADATA, 0, deadline, retry, local, |_| leader()).await
}

/// The error at the deadline, of a call that has reached the leader. On a frozen machine, a call may not.
async fn lasting_error(
    group: &Group,
    retry: fn() -> RetryRule<Responded>,
    leader: impl AsyncFn() -> Responded,
) -> Error {
    until("a call reaches the leader", async || {
        let has_reached = Cell::new(false);
        let leader = async || {
            has_reached.set(true);
            leader().await
        };
        let result = forward(group, retry(), Instant::now() + Duration::from_millis(200), leader).await;
        has_reached.get().then(|| result.unwrap_err())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_moves_the_leadership_gets_the_response_of_the_old_leader() {
    let group = start().await;
    let leader = async || {
        group.lead(2).await;
        // A client's call would be given up before this time has passed.
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    };
    forward(&group, RetryRule::Never, soon(), leader).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creation_outlasts_a_passing_rejection_and_reports_a_lasting_one() {
    let group = start().await;
    for code in [Code::ResourceExhausted, Code::Unauthenticated] {
        let rejection = Cell::new(Some(Status::new(code, "not now")));
        let leader = async || rejection.take().map_or(Ok(()), Err);
        forward(&group, RetryRule::Idempotent, soon(), leader).await.unwrap().unwrap();
    }
    let full = async || Err(Status::resource_exhausted("the disk is full"));
    let error = lasting_error(&group, || RetryRule::Idempotent, full).await;
    assert_eq!(error, Error::new(Reason::Overloaded, "the disk is full"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_leader_leaves_a_read_timed_out_and_a_change_unknown() {
    let group = start().await;
    let read = lasting_error(&group, || RetryRule::ReadOnly, pending).await;
    assert_eq!((read.reason, read.outcome_unknown()), (Reason::ReadTimeout, false));
    assert!(lasting_error(&group, || RetryRule::Never, pending).await.outcome_unknown());
}
