//! Mutual TLS on the internal port: who gets in, new certificates, and the way from tokens to certificates.

use std::time::{Duration, SystemTime};

use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::control::{StatusRequest, StatusResponse};
use mainstay_proto::dialer::{Dialer, Fallback, Refused};
use mainstay_proto::tls::{CertificateFiles, CurrentCertificate, PeerCertificate};
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::support::{Group, Plan, SECRET, TIMEOUT, bodies, control, repeat_if_late, until};

/// A broker closes the connection of a refused caller after this time, even if the caller has not read why.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

fn issue() -> CertificateFiles {
    CertificateFiles::issue("test-peers", SystemTime::now(), Duration::from_secs(3600)).unwrap()
}

fn install(group: &mut Group, node: usize, files: &CertificateFiles) {
    let folder = group.nodes[node].tls_dir.get_or_insert_with(|| tempfile::tempdir().unwrap());
    for (name, pem) in files.entries() {
        std::fs::write(folder.path().join(name), pem).unwrap();
    }
}

async fn status(group: &Group, node: usize, files: &CertificateFiles) -> Result<StatusResponse, Status> {
    let certificate =
        CurrentCertificate::new(PeerCertificate::new(files.clone(), SystemTime::now()).unwrap());
    let endpoint = Endpoint::from_shared(format!("http://{}", group.nodes[node].addresses.unwrap().internal));
    let channel = endpoint.unwrap().connect_with_connector_lazy(Dialer {
        certificate,
        fallback: Fallback::None,
        timeout: TIMEOUT,
    });
    Ok(ControlClient::new(channel).status(StatusRequest {}).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_certificate_that_is_trusted_now_gets_in() {
    let (old, new) = (issue(), issue());
    let both = old.authorities.clone() + &new.authorities;
    let caller = |files: &CertificateFiles| CertificateFiles { authorities: both.clone(), ..files.clone() };
    let mut group = Group::prepare(Plan::single()).await;
    install(&mut group, 0, &old);
    group.nodes[0].has_token = false;
    group.start_node(0).await;
    for token in [None, Some(SECRET)] {
        repeat_if_late(REFUSAL_TIME, async || {
            let mut plaintext = control(group.nodes[0].addresses.unwrap().internal, token).await;
            let error = plaintext.status(StatusRequest {}).await.unwrap_err();
            if error.code() == Code::Unauthenticated { Ok(()) } else { Err(error) }
        })
        .await;
    }
    for (trusted, other) in [(&old, &new), (&new, &old)] {
        install(&mut group, 0, trusted);
        let answer =
            until("it has loaded the files", async || status(&group, 0, &caller(trusted)).await.ok()).await;
        assert_eq!(answer.certificate_revision, Some(trusted.revision()));
        let error = status(&group, 0, &caller(other)).await.unwrap_err();
        assert!(Refused::among(&error).is_some(), "the operator must see that the broker runs: {error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_changes_from_tokens_to_certificates_one_broker_at_a_time() {
    let (mut group, files) = (Group::start(Plan::raft()).await, issue());
    group.prepare_topic().await;
    for (has_token, node) in [true, false].into_iter().flat_map(|token| (0..3).map(move |node| (token, node)))
    {
        group.stop(node).await;
        install(&mut group, node, &files);
        group.nodes[node].has_token = has_token;
        group.start_node(node).await;
        let body = format!("{has_token}-{node}");
        group.send(&body).await;
        for handle in (0..3).map(|node| group.handle(node)) {
            until("every broker has it", async || bodies(&handle).await.contains(&body).then_some(())).await;
        }
    }
}
