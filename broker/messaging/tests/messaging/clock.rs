//! Compares the group's clock with the true time. One of three members has a wall clock that is set at random, and
//! messages between them are delayed.

use std::time::Duration;

use mainstay_messaging::LogClock;
use mainstay_record::{NodeId, Timestamp};
use proptest::prelude::*;

const MEMBERS: usize = 3;
const START: u64 = 1_800_000_000_000;
/// Time between two rounds of messages, in milliseconds. No message is delayed for longer.
const ROUND: u64 = 100;
/// Maximum delay of the group's clock, in milliseconds. It results from delayed messages and old readings.
const MAX_DELAY: u64 = 120;
/// Minimum error of a wrong clock, in milliseconds. Smaller errors may go unnoticed.
const MIN_ERROR: i64 = 1_000;

#[derive(Debug, Clone)]
struct Round {
    /// Sets the error of the wrong clock, in milliseconds.
    set: Option<i64>,
    delays: [u64; MEMBERS],
    /// The member whose clock is checked.
    leader: usize,
    restarts: bool,
}

fn round() -> impl Strategy<Value = Round> {
    let wrong = prop_oneof![-7_200_000..-MIN_ERROR, Just(0), MIN_ERROR..7_200_000];
    let set = prop::option::weighted(0.2, wrong);
    (set, [0..ROUND, 0..ROUND, 0..ROUND], 0..MEMBERS, prop::bool::weighted(0.05))
        .prop_map(|(set, delays, leader, restarts)| Round { set, delays, leader, restarts })
}

fn node(member: usize) -> NodeId {
    NodeId::new(member as u64 + 1).unwrap()
}

proptest! {
    #[test]
    fn one_wrong_clock_never_makes_the_groups_time_wrong(rounds in prop::collection::vec(round(), 1..600)) {
        let mut wrong = 0;
        let wall = |member: usize, wrong: i64, now: u64| {
            let error = if member == 0 { wrong } else { 0 };
            Timestamp((START + now).checked_add_signed(error).unwrap())
        };
        let at = Duration::from_millis;
        let mut clocks: Vec<LogClock> =
            (0..MEMBERS).map(|member| LogClock::new(Timestamp(0), wall(member, 0, 0), at(0))).collect();
        for (number, round) in (1..).zip(&rounds) {
            let now = number * ROUND;
            wrong = round.set.unwrap_or(wrong);
            if round.restarts {
                clocks[0] = LogClock::new(Timestamp(0), wall(0, wrong, now), at(now));
            }
            for (member, clock) in clocks.iter_mut().enumerate() {
                clock.observe(wall(member, wrong, now), at(now));
            }
            for from in 0..MEMBERS {
                let shown = clocks[from].reported(wall(from, wrong, now), at(now));
                for to in (0..MEMBERS).filter(|to| *to != from) {
                    clocks[to].observe_member(node(from), shown, None, at(now + round.delays[from]));
                }
            }
            let then = now + ROUND - 1;
            let shown = clocks[round.leader].now(wall(round.leader, wrong, then), at(then));
            let late = (START + then).checked_signed_diff(shown.0).unwrap();
            prop_assert!((0..=MAX_DELAY as i64).contains(&late), "round {number}: {late} ms late");
        }
    }
}
