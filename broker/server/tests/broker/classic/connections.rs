//! Framing, bad input, and the memory of connections.

use std::time::Instant;

use mainstay_remoting::HeaderFormat;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn frames_may_be_cut_anywhere_and_unknown_codes_do_no_harm() {
    let (_server, mut client) = start().await;
    let pop = Frame { format: HeaderFormat::Compact, opaque: -2, ..Frame::new(POP_MESSAGE) };
    let frames = [Frame { opaque: -1, ..Frame::new(9999) }, pop, Frame { opaque: -3, ..Frame::new(-1) }];
    let bytes = frames.each_ref().map(Frame::encode).concat();
    for cut in 0..bytes.len() {
        let began = Instant::now();
        let exchange = async {
            client.stream.write_all(&bytes[..cut]).await?;
            client.stream.write_all(&bytes[cut..]).await?;
            for frame in &frames {
                let response = client.response(frame.opaque).await?;
                assert_eq!((response.code, response.format), (REQUEST_CODE_NOT_SUPPORTED, frame.format));
            }
            Ok(())
        };
        if let Err(error) = exchange.await {
            client.reconnect(began, &error).await;
        }
    }
    client.begin(Frame::one_way(9999)).await;
    let refused = client.call(set(pull("t", 0), "queueId", "x")).await;
    assert_eq!((refused.code, refused.remark.as_str()), (INVALID_PARAMETER, "queueId is invalid"));
    assert_eq!(client.unread, [], "a one-way request is not answered");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_frame_ends_only_its_own_connection() {
    let (server, mut client) = start().await;
    for invalid in [&b"\x01\0\0\x01\0\0\0\x05"[..], b"\0\0\0\x09\0\0\0\x06", b"\0\0\0\x05\0\0\0\x01{"] {
        let mut stream = TcpStream::connect(server.classic()).await.unwrap();
        stream.write_all(invalid).await.unwrap();
        assert!(tokio::time::timeout_at(soon().into(), stream.read_u8()).await.unwrap().is_err());
    }
    client.ok(send("a", "")).await;
}

/// Only a reset makes the Java client 4 retry a request that has crossed the close.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_broker_resets_its_connections() {
    let (server, mut client) = start().await;
    client.ok(send("a", "")).await;
    server.stop().await;
    assert_eq!(client.next(|_| false).await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_way_sends_are_stored_in_order_although_their_sender_disconnects() {
    let (server, mut client) = start().await;
    let mut next = 0;
    // The broker drops a send that misses its deadline.
    repeat_if_stalled("all sends are stored", async |pass, stalls| {
        let prefix = format!("{pass}:");
        let mut sender = Classic::connect(server.classic()).await;
        for number in 0..1000 {
            sender.begin(Frame { kind: FrameKind::OneWay, ..send(format!("{prefix}{number}"), "") }).await;
        }
        drop(sender);
        let mut stored: Vec<u32> = Vec::new();
        while stored.len() < 1000 {
            let pulled = stalls.unless_seen(client.ok(held_pull("t", next))).await?;
            next = number(&pulled, "nextBeginOffset");
            let own = bodies(&pulled).into_iter().filter_map(|body| body.strip_prefix(prefix.as_str()));
            stored.extend(own.map(|body| body.parse::<u32>().unwrap()));
            assert!(stored.is_sorted_by(|a, b| a < b), "{stored:?}");
        }
        Some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn held_pulls_are_bounded_and_block_no_other_request() {
    let server = server::start_with(|config| config.limits.memory = 192 << 20).await;
    let mut client = Classic::connect(server.classic()).await;
    client.ok(create_topic(2)).await;
    client.ok(commit(0)).await;
    // One connection gets three quarters of the share.
    let fitting = (9 << 20) / (4 << 10);
    for _ in 0..fitting {
        client.begin(held_pull("t", 0)).await;
    }
    assert_eq!(client.call(held_pull("t", 0)).await.code, SYSTEM_BUSY);
    client.once(set(send("other queue", ""), "e", 1)).await;
    assert_eq!(client.unread, []);
    client.once(send("a", "")).await;
    for _ in 0..fitting {
        assert_eq!(bodies(&client.next(|_| true).await.unwrap()), ["a"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_refused_on_purpose_names_another_way() {
    let (_server, mut client) = start().await;
    for (code, way) in [(3001, "`mainstay user`"), (25, "BrokerCluster"), (907, "`mainstay cluster status`")]
    {
        let refused = client.call(Frame::new(code)).await;
        assert!(refused.code == REQUEST_CODE_NOT_SUPPORTED && refused.remark.contains(way), "{refused:?}");
    }
}
