//! Output that is closed early, output before an error, and binary message bodies.

use std::io::Read;
use std::process::Stdio;

use serde_json::Value;

use crate::server::{CLOSED_PIPE, Server, closed_pipe, mainstay};

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_were_not_printed_are_not_acknowledged() {
    let server = Server::start().await;
    server.line("topic create orders --queues 2").await;
    server.line("message send orders body --count 3").await;
    let receive = ["message", "receive", "orders", "--group", "billing", "--count", "3"];
    for command in [&receive[..], &["topic", "list"]] {
        let ended = server.run_with_closed_output(command).await;
        assert_eq!(ended.status.code(), Some(CLOSED_PIPE), "{ended:?}");
        assert_eq!(String::from_utf8(ended.stderr).unwrap(), "", "a closed output is not reported");
    }
    let in_flight = async |group: &str| {
        let described = server.line(&format!("group describe {group}")).await;
        let queues = described["rows"].as_array().unwrap().clone();
        queues.iter().map(|queue| queue["in_flight"].as_u64().unwrap()).sum::<u64>()
    };
    assert_eq!(in_flight("billing").await, 3, "they are delivered again");
    server.line("message receive orders --group shipping --count 3").await;
    assert_eq!(in_flight("shipping").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binary_body_is_printed_unchanged() {
    let server = Server::start().await;
    server.line("topic create pictures").await;
    let body = [0, 159, 146, 150, 10, 255];
    let file = server.file("picture", body);
    server.ok(&["message", "send", "pictures", "--file", file.to_str().unwrap()]).await;
    let shown = server.line("message receive pictures --group one").await;
    assert_eq!(shown[0]["body_base64"], "AJ+Slgr/", "{shown}");
    let raw = server.run(&["message", "receive", "pictures", "--group", "other", "--raw"]).await;
    assert_eq!(raw.stdout, body);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_that_fails_midway_prints_what_was_sent() {
    let server = Server::start().await;
    server.line("topic create orders").await;
    // So many that the command is still sending, however late the broker stops.
    let mut command = server.command(&["message", "send", "orders", "body", "--count", "10000000"]);
    let mut sending = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut shown = vec![0; 100];
    sending.stdout.as_mut().unwrap().read_exact(&mut shown).unwrap();
    let rest = std::thread::spawn(move || sending.wait_with_output().unwrap());
    server.stop().await;
    let rest = rest.join().unwrap();
    shown.extend(rest.stdout);
    let sent: Vec<Value> = serde_json::from_slice(&shown).unwrap();
    let message = String::from_utf8(rest.stderr).unwrap();
    assert!(message.contains(&format!("stopped after {} results: ", sent.len())), "{message}");
}

#[test]
fn a_closed_standard_error_causes_no_panic() {
    let mut command = mainstay(&["--endpoint", "nowhere", "topic", "list"]);
    assert_eq!(command.stderr(closed_pipe()).status().unwrap().code(), Some(1));
}
