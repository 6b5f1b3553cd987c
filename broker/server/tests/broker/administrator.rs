//! The administrator's credentials can be replaced while the broker runs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use mainstay_node::config::Config;
use mainstay_proto::rocketmq::{Code, TelemetryCommand};

use crate::client::{Client, code, message};
use crate::server;
use crate::support::{TIMEOUT, until};

/// Replaces both files with one rename, as Kubernetes does for a mounted Secret.
fn put(folder: &Path, version: &str, name: &str, secret: &str) {
    let place = folder.join(version);
    fs::create_dir(&place).unwrap();
    fs::write(place.join("username"), name).unwrap();
    fs::write(place.join("password"), secret).unwrap();
    symlink(&place, folder.join("next")).unwrap();
    fs::rename(folder.join("next"), folder.join("data")).unwrap();
}

/// A configuration like the operator's.
fn text(folder: &Path) -> String {
    let data = folder.join("data");
    format!(
        "cluster = \"c\"\ngroup = 0\nmember = \"m\"\ndata = \"/tmp/x\"\n[replication]\nmode = \"none\"\n\
         [listen]\ninternal = \"127.0.0.1:0\"\n\
         [auth]\nenabled = true\nadmin_file = \"{0}/username\"\nadmin_secret_file = \"{0}/password\"\n\
         [[groups]]\nid = 0\naddress = \"h:1\"\nmembers = [{{ name = \"m\", address = \"h:2\" }}]\n",
        data.display()
    )
}

async fn answer(client: &Client) -> Code {
    code(&client.send(vec![message("t", "m", "x")]).await.status)
}

async fn until_accepted(client: &Client) {
    until("the new credentials are accepted", async || (answer(client).await == Code::Ok).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_credentials_work_without_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    put(folder.path(), "one", "root", "first-secret");
    let auth = Config::parse(&text(folder.path()), None).unwrap().auth;
    let server = server::start_with(|config| config.auth = auth).await;
    let old = server.client().signed("root", "first-secret");
    let new = server.client().signed("other", "second-secret");
    assert_eq!((answer(&old).await, answer(&new).await), (Code::Ok, Code::Unauthorized));

    put(folder.path(), "two", "other", "second-secret");
    until_accepted(&new).await;
    assert_eq!(answer(&old).await, Code::Unauthorized);

    // A new secret for the same name also ends streams that were opened with the old secret.
    let mut opening = new.request(tokio_stream::pending::<TelemetryCommand>());
    opening.metadata_mut().remove("grpc-timeout");
    let mut open = new.grpc.clone().telemetry(opening).await.unwrap().into_inner();
    put(folder.path(), "three", "other", "third-secret");
    let ended = tokio::time::timeout(TIMEOUT, open.message()).await.expect("ends in time").unwrap_err();
    assert!(ended.message().contains("the secret key of user 'other' has changed"), "{ended:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_starts_with_an_invalid_administrator_secret() {
    let folder = tempfile::tempdir().unwrap();
    put(folder.path(), "slip", "root", "short");
    let auth = Config::parse(&text(folder.path()), None).unwrap().auth;
    let server = server::start_with(|config| config.auth = auth).await;
    let root = server.client().signed("root", "short");
    assert_eq!(answer(&root).await, Code::Unauthorized);
    put(folder.path(), "right", "root", "long-enough");
    let root = server.client().signed("root", "long-enough");
    until_accepted(&root).await;
    server.stop().await;
}

#[test]
fn invalid_administrator_settings_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let error = |version: &str, name: &str, secret: &str| {
        put(folder.path(), version, name, secret);
        let text = text(folder.path());
        let file = text.lines().find(|line| line.starts_with("admin_file")).unwrap().to_owned();
        let text = text.replace(&file, &format!("admin = \"{name}\""));
        Config::parse(&text, None).err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert_eq!(error("good", "root", "long-enough"), "");
    let refusal = error("name", "two words", "long-enough");
    assert!(refusal.contains("auth.admin") && !refusal.contains("auth.admin_"), "{refusal}");
    let refusal = error("secret", "root", "guessed");
    assert!(refusal.contains("auth.admin_secret_file") && !refusal.contains("guessed"), "{refusal}");
}
