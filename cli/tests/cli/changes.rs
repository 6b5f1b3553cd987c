//! Changes of topics, consumer groups and quotas, and the commands that delete, skip or resend messages.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::server::{Server, TIMEOUT};

async fn refused(server: &Server, line: &str, words: &str) {
    let text = server.refused(&line.split(' ').collect::<Vec<_>>()).await;
    assert!(text.contains(words), "{line}: {text}");
}

fn column(rows: &Value, name: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

/// The bodies of all messages that the group can get now.
async fn receive(server: &Server, topic: &str, group: &str) -> Value {
    column(
        &server.line(&format!("message receive {topic} --group {group} --count 99 --wait 0")).await,
        "body",
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_of_a_topic_changes_only_what_it_names() {
    let server = Server::start().await;
    let options = "--retention-time 7d --retention-size 1GiB --max-messages-in 500 --max-bytes-out 2MiB";
    server.line(&format!("topic create t --queues 2 {options}")).await;
    let updated = server.line("topic update t --queues 3 --type mixed --max-bytes-in 1MiB").await;
    let mut wanted = json!({
        "name": "t", "type": "mixed", "queues": 3, "retired_queues": 0, "permission": "read-write",
        "retention_time": "168h", "retention_bytes": 1 << 30, "owner": "",
        "quota": { "messages_in": 500, "bytes_in": 1 << 20, "bytes_out": 2 << 20 },
    });
    assert_eq!(updated, wanted);

    server
        .line("topic update t --permission read-only --retention-time forever --max-messages-in none")
        .await;
    (wanted["permission"], wanted["retention_time"]) = (json!("read-only"), json!("forever"));
    wanted["quota"] = json!({ "bytes_in": 1 << 20, "bytes_out": 2 << 20 });
    assert_eq!(server.line("topic list").await, json!([wanted]));
    refused(&server, "message send t x", "read-only").await;

    let options = "--retention-time default --retention-size none --max-bytes-in none --max-bytes-out none";
    server.line(&format!("topic update t {options}")).await;
    (wanted["retention_time"], wanted["retention_bytes"], wanted["quota"]) =
        (json!("default"), Value::Null, json!({}));
    assert_eq!(server.line("topic describe t").await["described"], wanted);

    refused(&server, "topic update t --type fifo", "wider").await;
    refused(&server, "topic update t", "nothing to change").await;
    refused(&server, "topic update t --retention-time 0s", "at least 1ms").await;
    refused(&server, "topic update nothing --queues 2", "does not exist").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_queue_is_shown_until_it_is_empty() {
    let server = Server::start().await;
    server.line("topic create t --queues 2").await;
    server.line("message send t x --count 4").await;
    assert_eq!(server.line("topic update t --queues 1").await["retired_queues"], 1);
    assert_eq!(column(&server.line("topic describe t").await["rows"], "state"), json!(["active", "retired"]));

    server.line("topic purge t").await;
    assert_eq!(receive(&server, "t", "g").await, json!([]));
    let deadline = Instant::now() + TIMEOUT;
    while server.line("topic describe t").await["rows"][1]["state"] != "drained" {
        assert!(Instant::now() < deadline, "the empty queue stays in the routes");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    assert_eq!(server.line("topic list").await[0]["retired_queues"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_updated_paused_and_moved() {
    let server = Server::start().await;
    server.line("topic create t --queues 1").await;
    let default_retry = {
        server.line("group create g --broadcasting rejected").await;
        server.line("group describe g").await["described"]["retry"].take()
    };
    server.line("group update g --max-attempts 3 --retry-delays 1s,2s --order fifo").await;
    let mut wanted = json!({
        "name": "g", "start": "earliest", "order": "fifo", "max_attempts": 3, "retry": "1s,2s",
        "paused": true, "broadcasting": "rejected", "owner": "",
    });
    assert_eq!(server.line("group pause g").await, wanted);
    for body in ["a", "b", "c"] {
        server.line(&format!("message send t {body}")).await;
    }
    assert_eq!(receive(&server, "t", "g").await, json!([]));

    server.line("group update g --retry-default --order concurrent --broadcasting allowed").await;
    (wanted["retry"], wanted["order"], wanted["broadcasting"]) =
        (default_retry, json!("concurrent"), json!("allowed"));
    assert_eq!(server.line("group list").await, json!([wanted]), "an update does not resume");
    // A skip that is repeated after a freeze is refused.
    server.run(&["group", "skip", "g", "--topic", "t", "--queue", "0", "--offset", "1"]).await;
    server.line("group resume g").await;
    assert_eq!(receive(&server, "t", "g").await, json!(["a", "c"]));
    server.line("group reset g --topic t --queue 0 --to-offset 2").await;
    assert_eq!(receive(&server, "t", "g").await, json!(["c"]));

    refused(&server, "group reset g --topic t --queue 0 --to-offset 9", "the queue has 0 to 3").await;
    refused(&server, "group reset g --topic t --to-offset 1", "--queue").await;
    refused(&server, "group reset g --topic t --queue 0 --to latest", "cannot be used with").await;
    refused(&server, "group skip g --topic t --queue 0 --offset 9", "no message at offset 9").await;
    refused(&server, "group update g", "nothing to change").await;
    refused(&server, "group pause nobody", "does not exist").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chosen_dead_letters_are_resent_at_a_rate_and_the_rest_is_purged() {
    let server = Server::start().await;
    server.line("topic create t --queues 1").await;
    server.line("group create g --max-attempts 1").await;
    for body in ["a", "b", "c", "d"] {
        server.line(&format!("message send t {body}")).await;
    }
    // Their only delivery attempt is not acknowledged, so a later receive moves them to the dead-letter queue.
    let deadline = Instant::now() + TIMEOUT;
    while server.line("dlq list g").await[0]["messages"] != 4 {
        assert!(Instant::now() < deadline, "the messages do not become dead letters");
        server.line("message receive t --group g --count 4 --no-ack --invisible 10 --wait 2").await;
    }
    let bodies = column(&server.line("dlq show g").await, "body");

    // The command is slow and fails, so it is repeated. That must not resend anything twice.
    let start = Instant::now();
    let output = server.run(&["dlq", "resend", "g", "--offset", "3,1,3,9", "--per-second", "2"]).await;
    assert!(start.elapsed() >= Duration::from_millis(500), "two messages are half a second apart");
    assert!(!output.status.success(), "two of them are refused");
    let results: Value = serde_json::from_slice(&output.stdout).unwrap();
    let reasons = column(&results, "reason");
    assert!(
        reasons[2].as_str().unwrap().contains("offset 3 in broker group 0 was resent before"),
        "{results}"
    );
    assert!(reasons[3].as_str().unwrap().contains("offset 9 in broker group 0 does not exist"), "{results}");
    assert_eq!(receive(&server, "t", "g").await, json!([bodies[3], bodies[1]]));
    assert_eq!(server.line("dlq list g").await[0]["not_resent"], 2);

    server.line("dlq purge g").await;
    assert_eq!(server.line("dlq list").await, json!([]));
    assert_eq!(server.line("dlq resend g").await, json!([]));
    server.delete("group", "g").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_a_user_keeps_the_other_limits() {
    let server = Server::start().await;
    let key = server.file("key", "a-secret-of-my-own");
    let key = key.display();
    server.line(&format!("user create u --new-secret-file {key} --max-topics 3 --max-bytes-in 1KiB")).await;
    server.line("user change u --max-connections 7 --max-topics none").await;
    server.line("user change u --admin").await;
    assert_eq!(server.line("user list").await[0]["quota"], json!({ "bytes_in": 1024, "connections": 7 }));
    let freed = server.line("user change u --max-connections none --max-bytes-in none").await;
    assert_eq!((&freed["quota"], &freed["admin"]), (&json!({}), &json!(true)));
}
