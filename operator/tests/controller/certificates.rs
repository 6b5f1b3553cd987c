//! The certificate of the internal port: every order of events in a rotation, the way from tokens, and its Secrets.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use k8s_openapi::ByteString;
use mainstay_operator::cluster::resources::credentials::{
    MountedCredentials, SilentBrokers, lagging_broker, rotation_step,
};
use mainstay_proto::tls::CertificateFiles;
use serde_json::{Value, json};

use crate::support::{api::FakeApi, eventually};
use crate::world::*;

/// Files whose certificate is named after its authority: the chain, and the trusted authorities.
type Files = (String, String);

fn real((chain, authorities): &Files) -> CertificateFiles {
    CertificateFiles { chain: chain.clone(), key: chain.clone(), authorities: authorities.clone() }
}

fn issued_by(authority: &str) -> Files {
    (authority.to_owned(), authority.to_owned())
}

/// The operator keeps no state of its own, so its restarts are no events here.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rotation {
    wanted: Files,
    mounted: Files,
    /// The files that each broker has loaded, and whether it answers the operator.
    brokers: [(Files, bool); 3],
}

impl Rotation {
    fn after_operator(&self) -> Self {
        let loaded = self
            .brokers
            .each_ref()
            .map(|(files, answers)| (String::new(), answers.then(|| real(files).revision())));
        if lagging_broker(&real(&self.mounted), &loaded, SilentBrokers::Awaited).is_some() {
            return self.clone();
        }
        let next = rotation_step(&real(&self.mounted), &real(&self.wanted));
        Self { mounted: (next.chain, next.authorities), ..self.clone() }
    }

    /// The operator acts, somebody wants another certificate, or a broker fails, returns, or loads the mounted files.
    fn successors(&self) -> Vec<Self> {
        let mut next = vec![self.after_operator()];
        next.extend(["a", "b", "c"].map(|authority| Self { wanted: issued_by(authority), ..self.clone() }));
        for (number, (files, answers)) in self.brokers.iter().enumerate() {
            for broker in [(files.clone(), !answers), (self.mounted.clone(), *answers)] {
                let mut state = self.clone();
                state.brokers[number] = broker;
                state.brokers.sort();
                next.push(state);
            }
        }
        next
    }

    fn all_loaded(self) -> Self {
        Self { brokers: std::array::from_fn(|_| (self.mounted.clone(), true)), ..self }
    }
}

#[test]
fn brokers_accept_each_other_whatever_fails_at_any_step_of_a_rotation() {
    let first = Rotation { wanted: issued_by("a"), mounted: issued_by("a"), brokers: Default::default() }
        .all_loaded();
    let (mut seen, mut open) = (BTreeSet::from([first.clone()]), vec![first]);
    while let Some(state) = open.pop() {
        let peers = || state.brokers.iter().map(|(files, _)| files).chain([&state.mounted]);
        assert!(peers().all(|(chain, _)| peers().all(|(_, trusted)| trusted.contains(chain))), "{state:?}");
        let last = (0..3).fold(state.clone(), |state, _| state.all_loaded().after_operator());
        assert_eq!(last.mounted, state.wanted, "three steps are enough after {state:?}");
        open.extend(state.successors().into_iter().filter(|next| seen.insert(next.clone())));
    }
    assert!(seen.len() > 1000, "only {} states were tried", seen.len());
}

#[test]
fn only_a_silent_broker_is_ever_left_behind() {
    let mounted = real(&issued_by("a"));
    let loaded = [("silent".to_owned(), None), ("late".to_owned(), Some("older".to_owned()))];
    assert_eq!(lagging_broker(&mounted, &loaded[..1], SilentBrokers::Ignored), None);
    assert_eq!(lagging_broker(&mounted, &loaded, SilentBrokers::Ignored), Some("late"));
}

#[test]
fn pods_with_a_token_alone_never_meet_pods_with_a_certificate_alone() {
    use MountedCredentials::{Both, Certificate, Token};
    let (absent, tls, token) =
        (json!({}), json!({ "authentication": "MutualTls" }), json!({ "authentication": "Token" }));
    for (spec, in_use, next) in [
        (&absent, &[][..], Certificate),
        (&absent, &[Token], Token),
        (&absent, &[Certificate], Certificate),
        (&json!({ "secretName": "ours" }), &[Token], Both),
        (&tls, &[Token, Both], Both),
        (&tls, &[Both], Certificate),
        (&token, &[Both, Certificate], Both),
        (&token, &[Both], Token),
    ] {
        let internal = serde_json::from_value(spec.clone()).expect("fits the type");
        assert_eq!(MountedCredentials::next(&internal, in_use), next, "{spec} beside {in_use:?}");
    }
}

const MOUNTED: &str = "/api/v1/namespaces/default/secrets/orders-internal-tls";
const ISSUED: &str = "/api/v1/namespaces/default/secrets/orders-internal-issued";

fn data(name: &str, days: u64) -> Value {
    let files = CertificateFiles::issue(name, SystemTime::now(), Duration::from_secs(days * 24 * 3600));
    files
        .expect("is a name")
        .entries()
        .into_iter()
        .map(|(key, pem)| (key, json!(ByteString(pem.into()))))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn an_old_certificate_is_renewed_and_files_that_were_changed_by_hand_return() {
    let api = FakeApi::new();
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, 1);
    eventually("the StatefulSet", || api.get(SET)).await;
    assert_eq!(api.get(SECRET), None, "a new cluster has no token");
    let (first, old) =
        (api.get(MOUNTED).expect("there")["data"].clone(), data("orders-peers.default.svc", 200));
    for path in [MOUNTED, ISSUED] {
        let mut secret = api.get(path).expect("there");
        secret["data"] = old.clone();
        api.put(path, secret);
    }
    eventually("a new certificate", || api.get(ISSUED).filter(|secret| secret["data"] != old)).await;
    eventually("the files that brokers have", || api.get(MOUNTED).filter(|secret| secret["data"] == first))
        .await;
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_certificate_with_another_name_reaches_no_broker() {
    let api = FakeApi::new();
    let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "ours" }, "data": data("shop", 1) });
    api.put("/api/v1/namespaces/default/secrets/ours", secret);
    api.put(CLUSTER, cluster(json!({ "internal": { "secretName": "ours" } })));
    let running = Running::start(&api, 1);
    let (_, reason, message) = eventually("a status", || condition(&api.get(CLUSTER)?, "Ready")).await;
    assert_eq!(reason, "SecretUnusable");
    assert!(message.contains("must be orders-peers.default.svc"), "{message}");
    assert_eq!(api.get(MOUNTED).or(api.get(SET)), None);
    running.end().await;
}
