//! The decoders of the classic protocol.

use bytes::Bytes;
use mainstay_remoting::message::{
    DeliveredMessage, OffsetId, decode_batch, id_in_recall_handle, properties, recall_handle,
};
use mainstay_remoting::{Frame, HeaderFormat, body, signature};

/// Has the keys of all JSON bodies.
pub(super) const JSON: &str = r#"{"clientID":"c","clientId":"c","consumerGroup":"g","groupName":"g","topic":"t",
"mode":"POP","strategyName":"AVG","retryMaxTimes":16,"mqSet":[{"brokerName":"dev-0","queueId":0,"topic":"t"}],
"subscriptionData":{"expressionType":"SQL92","subString":"a > 1"},"producerDataSet":[{"groupName":"p"}],
"consumerDataSet":[{"groupName":"g","subscriptionDataSet":[{"topic":"t","subString":"a || b","subVersion":1}]}]}"#;
pub(super) const BATCH: &[u8] = b"\0\0\0\x1c\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02bc\0\x04K\x01v\x02";

/// The input is tried as it is, and with its lengths corrected for a frame without a body.
pub(super) fn frame(bytes: &[u8]) {
    let Some((start, header)) = bytes.split_first_chunk::<8>() else { return };
    assert!(Frame::remaining_length(*start).unwrap_or(0) < 16 << 20);
    let length = header.len() as u32;
    let corrected =
        [&(length + 4).to_be_bytes(), &(u32::from(start[4]) << 24 | length).to_be_bytes(), header].concat();
    for frame in [bytes.to_vec(), corrected].into_iter().flat_map(|bytes| Frame::decode(&bytes.into())) {
        assert!(
            signature::accepted(&frame, "secret")
                .any(|accepted| accepted == signature::sign(&frame, "secret"))
        );
        assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
    }
}

pub(super) fn frame_seeds() -> Vec<Vec<u8>> {
    let frame = Frame { remark: "why".to_owned(), ..Frame::new(310).with("b", "t").with("i", "K\u{1}v") };
    let frames =
        [Frame { format: HeaderFormat::Compact, ..frame.clone() }, frame.clone().with_body("body"), frame];
    frames.map(|frame| frame.encode().to_vec()).into()
}

pub(super) fn body(bytes: &[u8]) {
    let batch = Bytes::copy_from_slice(bytes);
    assert!(
        decode_batch(&batch)
            .iter()
            .flatten()
            .map(|sent| sent.body.len() + sent.properties.len())
            .sum::<usize>()
            <= bytes.len()
    );
    for message in DeliveredMessage::decode_all(bytes).unwrap_or_default() {
        let mut again = Vec::new();
        message.encode(&mut again);
        assert_eq!(DeliveredMessage::decode_all(&again), Ok(vec![message]));
    }
    let text = String::from_utf8_lossy(bytes);
    let _ = (properties(&text).count(), OffsetId::log_offset_in(&text), id_in_recall_handle(&text));
    let _ = (
        body::decode::<body::Heartbeat>(bytes),
        body::decode::<body::CheckSubscription>(bytes),
        body::decode::<body::LockQueues>(bytes),
        body::decode::<body::QueryAssignment>(bytes),
        body::decode::<body::SetRequestMode>(bytes),
        body::decode::<body::GroupConfig>(bytes),
    );
}

pub(super) fn body_seeds() -> Vec<Vec<u8>> {
    vec![JSON.into(), BATCH.into(), vec![0; 91], recall_handle("t", "b", 1, "id").into(), vec![b'F'; 32]]
}
