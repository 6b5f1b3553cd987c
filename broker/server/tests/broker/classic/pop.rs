//! The requests around POP: peek, notification and batch acknowledgement.

use super::*;

fn pop() -> Frame {
    on_queue(POP_MESSAGE, "t").with("maxMsgNums", 9).with("invisibleTime", 600_000).with("pollTime", 9000)
}

/// `bits` is a Java `BitSet` in base64.
fn acknowledge(popped: &Frame, bits: &str) -> Frame {
    let ack = json!({ "c": "g", "t": "t", "q": 0, "so": 0, "pt": number(popped, "popTime"), "b": bits });
    Frame::new(BATCH_ACK_MESSAGE).with_body(json!({ "acks": [ack] }).to_string())
}

async fn committed(client: &mut Classic) -> u64 {
    number(&client.ok(on_queue(QUERY_CONSUMER_OFFSET, "t")).await, "offset")
}

async fn start_with_three_messages() -> (Server, Classic) {
    let (server, mut client) = start().await;
    for body in ["a", "b", "c"] {
        client.once(send(body, "")).await;
    }
    (server, client)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_acknowledges_the_listed_deliveries() {
    repeat_if_stalled("a batch is acknowledged", async |_, _| {
        let (_server, mut client) = start_with_three_messages().await;
        let popped = client.call(pop()).await;
        let too_many = client.call(acknowledge(&popped, &"/".repeat(684))).await;
        let of_other_pop = client.call(acknowledge(&set(popped.clone(), "popTime", 1), "Bw==")).await;
        let first_and_third = client.call(acknowledge(&popped, "BQ==")).await;
        let before = committed(&mut client).await;
        let all = client.call(acknowledge(&popped, "Bw==")).await;
        let after = committed(&mut client).await;
        (!client.was_given_up).then(|| {
            let codes = [&too_many, &of_other_pop, &first_and_third, &all].map(|response| response.code);
            assert_eq!(codes, [INVALID_PARAMETER, NO_MESSAGE, SUCCESS, NO_MESSAGE]);
            assert!(all.remark.starts_with("2 of these"), "{all:?}");
            assert_eq!((before, after), (1, 3));
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_delivered_again_in_the_order_of_its_offsets() {
    repeat_if_stalled("messages come again", async |_, _| {
        let (_server, mut client) = start_with_three_messages().await;
        let extra_info = format!("0 {} 0", number(&client.call(pop()).await, "popTime"));
        for offset in [2, 0] {
            let change = on_queue(CHANGE_MESSAGE_INVISIBLETIME, "t").with("offset", offset);
            client.call(change.with("extraInfo", &extra_info).with("invisibleTime", 20)).await;
        }
        until("both are due", async || {
            let due = messages(&client.call(peek()).await).len();
            (due == 2 || client.was_given_up).then_some(())
        })
        .await;
        let again = client.call(pop()).await;
        (!client.was_given_up).then(|| assert_eq!(bodies(&again), ["a", "c"]))
    })
    .await;
}

fn peek() -> Frame {
    set(on_queue(PEEK_MESSAGE, "t"), "queueId", -1).with("maxMsgNums", 2)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peek_delivers_nothing_and_creates_no_group() {
    let (server, mut client) = start_with_three_messages().await;
    assert_eq!(client.call(peek()).await.code, SUBSCRIPTION_GROUP_NOT_EXIST);
    assert!(server.group().metadata().group("g").is_none());
    client.ok(on_queue(QUERY_CONSUMER_OFFSET, "t")).await;
    for _ in 0..2 {
        let peeked = client.ok(peek()).await;
        assert_eq!((bodies(&peeked), number(&peeked, "restNum")), (vec!["a", "b"], 3));
    }
    assert_eq!(client.call(set(peek(), "queueId", 1)).await.code, PULL_NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notification_waits_for_a_message_and_leaves_it_in_its_queue() {
    let (_server, mut client) = start().await;
    let notification = |millis: u32| on_queue(NOTIFICATION, "t").with("pollTime", millis);
    assert_eq!(client.ok(notification(0)).await.fields.get("hasMsg"), Some("false"));
    let held = client.begin(notification(25_000)).await;
    client.once(send("a", "")).await;
    assert!(client.response(held).await.unwrap().fields.is_true("hasMsg"));
    assert_eq!(bodies(&client.ok(peek()).await), ["a"]);
}
