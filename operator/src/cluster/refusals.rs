//! The reasons and messages with which the cluster reconciler says why a spec is not in force.

use mainstay_crds::condition::reason;
use tracing::{info, warn};

use super::{
    apply::ApplyError,
    resources::{FieldError, Identity, Plan},
    status::SpecRefusal,
};
use crate::{
    api_error::{brief, is_unanswered},
    names,
};

pub(super) fn invalid(errors: &[FieldError]) -> SpecRefusal {
    SpecRefusal {
        reason: reason::INVALID_SPEC,
        message: errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "),
    }
}

pub(super) fn unlisted(error: kube::Error) -> SpecRefusal {
    SpecRefusal {
        reason: reason::NOT_OBSERVED,
        message: format!("cannot list the cluster's objects: {}", brief(&error)),
    }
}

pub(super) fn not_applied(identity: &Identity, error: &ApplyError) -> SpecRefusal {
    if error.is_namespace_terminating() {
        info!(namespace = identity.namespace, cluster = identity.name, "the namespace is being deleted");
    } else {
        warn!(namespace = identity.namespace, cluster = identity.name, %error, "cannot apply the spec");
    }
    failed(error)
}

/// A request without an answer says nothing about the spec, which may well be in force.
pub(super) fn failed(error: &ApplyError) -> SpecRefusal {
    let reason = match error {
        ApplyError::Kube { error, .. } if is_unanswered(error) => reason::NOT_OBSERVED,
        ApplyError::Unobserved(_) => reason::NOT_OBSERVED,
        ApplyError::Taken { .. } => reason::NAME_TAKEN,
        ApplyError::Secret(_) => reason::SECRET_UNUSABLE,
        _ => reason::APPLY_FAILED,
    };
    SpecRefusal { reason, message: error.to_string() }
}

/// Names the first group of the spec that is not in use yet.
pub(super) fn missing_group(plan: &Plan, obstacle: Option<String>) -> Option<SpecRefusal> {
    let name = names::group(&plan.identity.name, plan.next_group()?);
    let why = obstacle.unwrap_or_else(|| "it has had no leader".to_owned());
    Some(SpecRefusal { reason: reason::SCALING, message: format!("{name} is not in use yet: {why}") })
}

/// Names the first group whose StatefulSet has yet to shrink. `Ready` would otherwise turn false again for that step.
pub(super) fn surplus_pods(plan: &Plan) -> Option<SpecRefusal> {
    let wanted = plan.spec.replicas.unsigned_abs();
    let group = (0..plan.groups).find(|group| plan.members_of(*group).pods > wanted)?;
    let message =
        format!("{} has more pods than the spec asks for", names::group(&plan.identity.name, group));
    Some(SpecRefusal { reason: reason::SCALING, message })
}

#[cfg(test)]
mod tests {
    use kube::core::Status;
    use mainstay_crds::condition::false_or_unknown;

    use super::*;

    #[test]
    fn only_a_request_that_was_judged_makes_ready_false() {
        let answer = |code| kube::Error::Api(Box::new(Status::failure("the cause", "Any").with_code(code)));
        for (error, expected) in [
            (kube::Error::Service("the cause".into()), "Unknown"),
            (answer(429), "Unknown"),
            (answer(500), "Unknown"),
            (answer(403), "False"),
            (answer(422), "False"),
        ] {
            let error = Box::new(error);
            let refusal = failed(&ApplyError::Kube { kind: "Service", name: "orders".to_owned(), error });
            assert_eq!(false_or_unknown(refusal.reason), expected);
            assert!(refusal.message.contains("the cause"), "{refusal:?}");
        }
    }
}
