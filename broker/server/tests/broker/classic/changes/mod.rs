//! Topics and consumer groups change in place, with two broker groups and clients of both protocols.

mod beside_load;
mod cluster;
mod load;
mod mqadmin;
mod push_consumers;
mod under_load;
mod upgrade;

use super::*;

/// The request of `mqadmin updateTopic`.
fn update_topic(name: &str, read: u32, write: u32, perm: u8) -> Frame {
    let frame = Frame::new(UPDATE_AND_CREATE_TOPIC).with("topic", name).with("perm", perm);
    frame.with("readQueueNums", read).with("writeQueueNums", write)
}

fn update_group(config: &Value) -> Frame {
    Frame::new(UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(config.to_string())
}

/// The readable queues, the writable queues and the permission of each broker group.
async fn route(client: &mut Classic, topic: &str) -> Vec<[u64; 3]> {
    let route = client.json(on_queue(GET_ROUTEINFO_BY_TOPIC, topic)).await;
    let numbers =
        |data: &Value| ["readQueueNums", "writeQueueNums", "perm"].map(|key| data[key].as_u64().unwrap());
    route["queueDatas"].as_array().unwrap().iter().map(numbers).collect()
}
