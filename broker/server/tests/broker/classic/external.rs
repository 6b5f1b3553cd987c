//! The external port serves both protocols, and its clients get other addresses in their routes.

use mainstay_node::config::Config;
use mainstay_proto::rocketmq::Code;

use super::*;
use crate::client::{Client, code};

fn with_external_port(config: &mut Config) {
    config.listen.external = Some("127.0.0.1:0".parse().unwrap());
    config.groups[0].external_address = Some("zero.example.com:443".to_owned());
}

async fn grpc_addresses(port: u16) -> Vec<String> {
    let queues = Client::plain(port).route("t").await.message_queues.into_iter();
    let addresses = queues.flat_map(|queue| queue.broker.unwrap().endpoints.unwrap().addresses);
    let mut addresses: Vec<_> = addresses.map(|one| format!("{}:{}", one.host, one.port)).collect();
    addresses.dedup();
    addresses
}

async fn classic_addresses(address: SocketAddr) -> Vec<String> {
    let mut client = Classic::connect(address).await;
    let route = client.json(on_queue(GET_ROUTEINFO_BY_TOPIC, "t")).await;
    let cluster = client.json(Frame::new(GET_BROKER_CLUSTER_INFO)).await;
    assert_eq!(cluster["brokerAddrTable"]["pair-1"], route["brokerDatas"][1]);
    let brokers = route["brokerDatas"].as_array().unwrap().iter();
    brokers.map(|broker| broker["brokerAddrs"]["0"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_client_gets_the_addresses_of_its_network() {
    let [first, _second] = server::start_pair_with(|config| {
        with_external_port(config);
        config.groups[1].external_address = Some("one.example.com:443".to_owned());
    })
    .await;
    first.create_topic("t", 4).await;
    let outside = ["zero.example.com:443", "one.example.com:443"];
    assert_eq!(grpc_addresses(first.external().port()).await, outside);
    assert_eq!(classic_addresses(first.external()).await, outside);
    assert_eq!(grpc_addresses(first.client_port()).await, ["pair-0.test:8081", "pair-1.test:8081"]);
    let inside = [0, 1].map(|group| format!("pair-{group}.test:{}", first.classic().port()));
    assert_eq!(classic_addresses(first.classic()).await, inside);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_route_leaves_out_a_group_that_has_no_external_address() {
    let [first, _second] = server::start_pair_with(with_external_port).await;
    first.create_topic("t", 4).await;
    let route = Client::plain(first.external().port()).route("t").await;
    assert_eq!((code(&route.status), route.message_queues.len()), (Code::InternalServerError, 0));
    let refused = Classic::connect(first.external()).await.call(on_queue(GET_ROUTEINFO_BY_TOPIC, "t")).await;
    assert!(![SUCCESS, TOPIC_NOT_EXIST].contains(&refused.code), "{refused:?}");
    assert!(refused.remark.contains("broker group 1 has no external address"), "{refused:?}");
}
