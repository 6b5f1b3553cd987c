//! Messages of every type, dead letters and consumer groups on the command line.

use std::time::{Duration, Instant};

use mainstay_checker::timing;
use serde_json::Value;

use crate::server::{Server, TIMEOUT, json};

/// Resends the two dead letters of `billing`, one after the other. `None` if a command has an unknown outcome.
async fn resend_in_two_runs(server: &Server) -> Option<()> {
    let resent = json(&server.attempt("dlq resend billing --limit 1").await?);
    assert_eq!((resent.as_array().unwrap().len(), &resent[0]["code"]), (1, &20000.into()), "{resent}");
    assert_ne!(resent[0]["message_id"], resent[0]["original_message_id"]);
    let rest = json(&server.attempt("dlq resend billing").await?);
    assert_eq!(rest.as_array().unwrap().len(), 1, "{rest}");
    Some(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_are_listed_shown_and_resent_once() {
    let server = Server::start().await;
    server.line("topic create orders --type fifo --queues 2").await;
    server.line("group create billing --order fifo --max-attempts 1 --retry-delays 1s,5s").await;
    let binary = server.file("binary", [0, 159, 146, 150, 10, 255]);
    for (body, name) in [("one", "one"), (&format!("--file {}", binary.display()), "two")] {
        server.line(&format!("message send orders {body} --message-group of-{name} --key k-{name}")).await;
    }
    // Their only delivery attempt is not acknowledged, so the next receive moves them to the dead-letter queue.
    let mut listed = Value::Null;
    for _ in 0..20 {
        server
            .line("message receive orders --group billing --count 2 --no-ack --invisible 10 --wait 2")
            .await;
        listed = server.line("dlq list").await;
        if listed[0]["messages"] == 2 {
            break;
        }
    }
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(
        (&listed[0]["consumer_group"], &listed[0]["messages"], &listed[0]["not_resent"]),
        (&"billing".into(), &2.into(), &2.into())
    );
    let shown = server.line("dlq show billing").await;
    let has = |key: &str, body: &str, bytes: u64| {
        shown.as_array().unwrap().iter().any(|row| row[key] == body && row["body_bytes"] == bytes)
    };
    assert!(has("body", "one", 3) && has("body_base64", "AJ+Slgr/", 6), "{shown}");
    assert_eq!(shown[0]["topic"], "orders");
    assert!(shown[0]["message_group"].as_str().unwrap().starts_with("of-"), "{shown}");
    let kept = server.refused(&["group", "delete", "billing"]).await;
    assert!(kept.contains("2 unconsumed messages"), "{kept}");
    if resend_in_two_runs(&server).await.is_none() {
        let deadline = Instant::now() + TIMEOUT;
        while server.line("dlq list billing").await[0]["not_resent"] != 0 && Instant::now() < deadline {
            server.line("dlq resend billing").await;
        }
    }
    let none = server.line("dlq resend billing").await;
    assert_eq!(none, Value::Array(Vec::new()), "each dead letter is resent only once");
    let listed = server.line("dlq list billing").await;
    assert_eq!((&listed[0]["messages"], &listed[0]["not_resent"]), (&2.into(), &0.into()));
    for (group, which) in [("billing", "resent"), ("fresh", "original")] {
        let again = server.line(&format!("message receive orders --group {group} --count 5 --wait 0")).await;
        assert_eq!(again.as_array().unwrap().len(), 2, "{group} gets the {which} messages: {again}");
    }
    server.delete("group", "billing").await;
    let refused = server.refused(&["dlq", "list", "nobody"]).await;
    assert!(refused.contains("nobody"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_show_their_settings_and_can_be_reset_to_a_time() {
    let server = Server::start().await;
    server.line("group create slow --retry-exponential 5s,2h,2 --max-attempts 5").await;
    let described = server.line("group describe slow").await;
    assert_eq!(described["described"]["retry"], "exponential 5s,2h,2");
    assert_eq!(described["described"]["order"], "concurrent");
    let refused = server.refused(&["group", "create", "bad", "--retry-exponential", "5s,1s,2"]).await;
    assert!(refused.contains("retry"), "{refused}");
    server.line("message send t before").await;
    assert_eq!(server.line("message receive t --group slow").await[0]["body"], "before");
    server.line("group reset slow --topic t --to 2020-01-01T00:00:00Z").await;
    assert_eq!(server.line("message receive t --group slow").await[0]["body"], "before");
    server.line("group reset slow --topic t --to 2100-01-01T00:00:00Z").await;
    server.line("message send t after").await;
    assert_eq!(server.line("message receive t --group slow").await[0]["body"], "after");
    let refused = server.refused(&["group", "reset", "slow", "--topic", "t", "--to", "soon"]).await;
    assert!(refused.contains("2026-01-01"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_every_type_can_be_sent() {
    let server = Server::start().await;
    server.line("topic create later --type delay --queues 2").await;
    server.line("topic create ranks --type priority --queues 4").await;
    server.line("message send later soon --delay 1s").await;
    let sent = server.line("message send later never --delay 1h").await;
    assert!(sent[0]["recall_handle"].as_str().is_some_and(|handle| !handle.is_empty()), "{sent}");
    for (body, priority) in [("low", "0"), ("high", "3")] {
        server.line(&format!("message send ranks {body} --priority {priority}")).await;
    }
    let ranks = server.line("message receive ranks --group g --count 2").await;
    assert_eq!((&ranks[0]["body"], &ranks[1]["body"]), (&"high".into(), &"low".into()));
    let later = server.line("message receive later --group g --wait 60").await;
    assert_eq!(later[0]["body"], "soon");
    assert_eq!(server.line("transaction list later").await, Value::Array(Vec::new()));
    let wrong = server.refused(&["message", "send", "later", "x"]).await;
    assert!(wrong.contains("CONFLICT"), "{wrong}");
}

#[tokio::test(flavor = "multi_thread")]
async fn receive_stops_waiting_in_time_and_with_wait_0_takes_what_is_available() {
    let server = Server::start().await;
    server.line("topic create orders --queues 2").await;
    server.line("message send orders body --count 40").await;
    let taken = server.line("message receive orders --group billing --count 50 --wait 0").await;
    assert_eq!(taken.as_array().unwrap().len(), 40, "{taken}");
    let start = Instant::now();
    let none = server.line("message receive orders --group billing --wait 1").await;
    assert_eq!(none, Value::Array(Vec::new()));
    let waited = start.elapsed();
    let second = Duration::from_secs(1);
    assert!(waited >= second, "{waited:?}");
    timing::record("receive waits for a second", "command line", waited, 4 * second);
    server.line("topic create later --type delay").await;
    let sent = server.line("message send later body --delay 2d").await;
    assert!(sent[0]["recall_handle"].is_string(), "{sent}");
}
