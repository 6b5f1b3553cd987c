//! `mainstay user`, and messages with credentials, against a broker with access control.

use std::path::Path;
use std::process::Output;

use mainstay_messaging::{UserName, UserSecret};
use mainstay_node::config::{Administrator, AuthConfig};

use crate::server::{Server, json};

async fn start() -> Server {
    let (name, secret) = (UserName::new("admin").unwrap(), UserSecret::new("admin-secret").unwrap());
    let auth = AuthConfig { admin: Some(Administrator { name, secret }.into()), ..AuthConfig::default() };
    Server::start_with(|config| config.auth = Some(auth)).await
}

/// Creates a user with a generated secret, and returns the secret. `options` begins with a space, if there are any.
async fn create(server: &Server, user: &str, options: &str) -> String {
    let line = format!("user create {user}{options}");
    let created = if let Some(output) = server.attempt(&line).await {
        json(&output)
    } else {
        // The user may exist now, with a secret that was not printed.
        server.run(&["user", "delete", user]).await;
        server.line(&line).await
    };
    created["secret_key"].as_str().unwrap().to_owned()
}

/// Sends a message to topic `orders-eu` as this user.
async fn send(server: &Server, user: &str, key: &Path) -> Output {
    let key = key.to_str().unwrap();
    let credentials = ["--access-key", user, "--secret-key-file", key];
    server.run(&[&credentials[..], &["message", "send", "orders-eu", "hello"]].concat()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_created_used_changed_and_deleted() {
    let server = start().await;
    server.ok(&["topic", "create", "orders-eu", "--queues", "1"]).await;
    let secret = create(&server, "shop", " --allow publish:topic:orders-*").await;
    assert_eq!(secret.len(), 32);
    let key = server.file("shop.key", format!("{secret}\n"));

    assert!(send(&server, "shop", &key).await.status.success());
    let wrong = server.file("wrong.key", "wrong-secret");
    let refused = send(&server, "shop", &wrong).await;
    let text = String::from_utf8(refused.stderr).unwrap();
    assert!(text.contains("secret key is wrong") && text.contains("UNAUTHORIZED"), "{text}");
    let text = server.refused(&["message", "send", "orders-eu", "hello"]).await;
    assert!(text.contains("credentials are needed"), "{text}");

    let own = server.file("own.key", "a-secret-of-my-own");
    server.ok(&["user", "change", "shop", "--new-secret-file", own.to_str().unwrap()]).await;
    assert!(!send(&server, "shop", &key).await.status.success(), "the old key is invalid");
    assert!(send(&server, "shop", &own).await.status.success());
    server.ok(&["user", "change", "shop", "--allow", "subscribe:topic:orders-eu"]).await;
    assert!(!send(&server, "shop", &own).await.status.success(), "grants are replaced");

    let described = server.ok(&["user", "describe", "shop"]).await;
    assert_eq!(described[0]["grants"], serde_json::json!(["subscribe:topic:orders-eu"]));
    server.ok(&["user", "create", "root", "--admin", "--new-secret-file", own.to_str().unwrap()]).await;
    assert!(send(&server, "root", &own).await.status.success());
    let listed = server.ok(&["user", "list"]).await;
    let names: Vec<_> =
        listed.as_array().unwrap().iter().map(|user| user["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["root", "shop"]);
    for shown in [&described, &listed] {
        assert!(!shown.to_string().contains("a-secret-of-my-own"), "{shown}");
    }
    server.delete("user", "root").await;
    assert!(!send(&server, "root", &own).await.status.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_users_are_refused_with_a_reason() {
    let server = start().await;
    let short = server.file("short.key", "short");
    for (arguments, words) in [
        (&["user", "create", "a/b"][..], "a user's name has"),
        (&["user", "create", "ann", "--allow", "publish:t"], "is not actions:topic:name"),
        (&["user", "create", "ann", "--allow", "write:topic:t"], "action 'write'"),
        (&["user", "create", "ann", "--new-secret-file", short.to_str().unwrap()], "a secret has 8 to 256"),
        (&["user", "create", "admin", "--admin"], "comes from the configuration"),
        (&["user", "delete", "admin"], "comes from the configuration"),
        (&["user", "delete", "nobody"], "user 'nobody' does not exist"),
        (&["user", "describe", "nobody"], "user 'nobody' does not exist"),
        (&["user", "change", "nobody", "--admin"], "user 'nobody' does not exist"),
        (&["user", "change", "nobody"], "nothing to change"),
        (&["--access-key", "x", "message", "send", "t", "x"], "given together"),
    ] {
        let text = server.refused(arguments).await;
        assert!(text.contains(words), "{arguments:?}: {text}");
    }
    create(&server, "ann", "").await;
    let text = server.refused(&["user", "create", "ann"]).await;
    assert!(text.contains("exists with another secret"), "{text}");
}
