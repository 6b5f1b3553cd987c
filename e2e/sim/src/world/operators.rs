//! The operators of the world: starts and stops their processes, and carries out their effects.

use std::time::Duration;

use mainstay_crds::BrokerGroupSpec;

use super::{SimEvent, World};
use crate::api::ApiRequest;
use crate::network::Endpoint;
use crate::operator::{Operator, OperatorContext, OperatorEffect, OperatorInput, Timer};
use crate::time::{MILLI, SECOND, Time};
use crate::wire::RequestId;

/// Time until an operator notices that the connection of a call to the API server is broken.
const BROKEN_CONNECTION: Time = 2 * SECOND;

impl World {
    pub(super) fn start_operator(&mut self, operator: usize) {
        let machine = &mut self.operators[operator];
        if machine.process.is_some() {
            return;
        }
        machine.incarnation += 1;
        let name = format!("operator-{operator}-{}", machine.incarnation);
        machine.process = Some(Operator::new(name, self.plan.operator_timing(), machine.clock(self.now)));
        self.step_operator(operator, OperatorInput::Start);
    }

    pub(super) fn stop_operator(&mut self, operator: usize, down: Time) {
        self.operators[operator].process = None;
        self.operators[operator].paused_until = 0;
        self.after(down, SimEvent::OperatorStart { operator });
    }

    pub(super) fn operator_input(&mut self, operator: usize, incarnation: u64, input: OperatorInput) {
        if self.operators[operator].incarnation == incarnation {
            self.step_operator(operator, input);
        }
    }

    fn step_operator(&mut self, operator: usize, input: OperatorInput) {
        let machine = &mut self.operators[operator];
        let Some(process) = &mut machine.process else { return };
        let incarnation = machine.incarnation;
        let clock = process.clock;
        let mut effects = Vec::new();
        let mut context = OperatorContext {
            now: clock.at(self.now),
            api: &self.api,
            is_active: false,
            oracle: &mut self.oracle,
            effects: &mut effects,
            next_call: &mut self.next_request,
        };
        process.take(input, &mut context);
        self.trace.mix(effects.len() as u64);
        for effect in effects {
            self.trace.print(self.now, || format!("    operator {operator}: {effect:?}"));
            match effect {
                OperatorEffect::Timer { at, timer } => {
                    let due = clock.when(at).unwrap_or(Time::MAX / 2);
                    let delay = due.saturating_sub(self.now);
                    let input = OperatorInput::Timer(timer);
                    self.after(delay, SimEvent::OperatorInput { operator, incarnation, input });
                }
                OperatorEffect::CallApi { call, request } => {
                    match self.api_delay(Endpoint::Operator(operator), Endpoint::Api) {
                        Some(delay) => {
                            self.after(delay, SimEvent::ApiRequest { operator, incarnation, call, request })
                        }
                        None => self.break_api_call(operator, incarnation, call),
                    }
                }
                OperatorEffect::CallBroker { call, member, request } => {
                    self.control((operator, incarnation), member, call, request);
                }
                OperatorEffect::Exit => {
                    self.stop_operator(operator, SECOND);
                    return;
                }
            }
        }
    }

    /// The API server handles a request.
    pub(super) fn handle_api_request(
        &mut self,
        operator: usize,
        incarnation: u64,
        call: RequestId,
        request: ApiRequest,
    ) {
        if self.api.down {
            return self.break_api_call(operator, incarnation, call);
        }
        let pods = self.api.pods.clone();
        let reply = self.api.handle(request);
        for (member, before) in pods.iter().enumerate() {
            if self.api.pods[member].deleting && !before.deleting {
                let after = self.rng.between(MILLI, 200 * MILLI);
                self.after(after, SimEvent::PodDeleted { member });
                // The kubelet kills the pod if it has not ended by then.
                let grace = Duration::from_secs(30).as_micros() as Time;
                self.after(grace, SimEvent::FaultEnds { what: super::faults::FaultEnd::Grace { member } });
            }
        }
        if self.api.pods != pods {
            self.pods_changed();
        }
        let input = OperatorInput::Reply { call, reply };
        match self.api_delay(Endpoint::Api, Endpoint::Operator(operator)) {
            Some(delay) => self.after(delay, SimEvent::OperatorInput { operator, incarnation, input }),
            None => self.break_api_call(operator, incarnation, call),
        }
    }

    /// The delay of a request to the API server, or of its reply. `None` if it is lost.
    fn api_delay(&mut self, from: Endpoint, to: Endpoint) -> Option<Time> {
        let delay = self.network.call(from, to, &mut self.rng)?;
        let is_slow = self.now < self.api.slow_until;
        Some(delay + if is_slow { self.rng.between(1500 * MILLI, 4 * SECOND) } else { 0 })
    }

    fn break_api_call(&mut self, operator: usize, incarnation: u64, call: RequestId) {
        let input = OperatorInput::Timer(Timer::Timeout(call));
        self.after(BROKEN_CONNECTION, SimEvent::OperatorInput { operator, incarnation, input });
    }

    pub(super) fn replace_pod(&mut self, member: usize) {
        self.api.replace_pod(member);
        self.pods_changed();
    }

    /// Every operator watches the pods.
    fn pods_changed(&mut self) {
        for operator in 0..self.operators.len() {
            self.reply_from_api(operator, self.operators[operator].incarnation, OperatorInput::PodChanged);
        }
    }

    /// Changes the spec of the group, which every operator watches.
    pub(super) fn change_spec(&mut self, change: impl FnOnce(&mut BrokerGroupSpec)) {
        self.api.change_spec(change);
        for operator in 0..self.operators.len() {
            self.reply_from_api(operator, self.operators[operator].incarnation, OperatorInput::SpecChanged);
        }
    }

    fn reply_from_api(&mut self, operator: usize, incarnation: u64, input: OperatorInput) {
        if let Some(delay) = self.network.call(Endpoint::Api, Endpoint::Operator(operator), &mut self.rng) {
            self.after(delay, SimEvent::OperatorInput { operator, incarnation, input });
        }
    }
}
