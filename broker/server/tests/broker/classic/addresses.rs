//! The VIP port, and the address that messages and offset ids name as their store host.

use std::net::Ipv4Addr;

use tokio::net::TcpListener;

use super::failover::{connect, start_group};
use super::*;
use crate::support::Plan;

/// A VIP port needs a classic port with a fixed number. So the test gets a loopback address of its own, which is made
/// of the port that the system gives to the returned listener.
async fn own_address(port: u16) -> (SocketAddr, TcpListener) {
    let claim = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let [high, low] = claim.local_addr().unwrap().port().to_be_bytes();
    ((Ipv4Addr::new(127, 1, high, low), port).into(), claim)
}

/// Waits until the name in routes is resolved, and both the offset id and the stored message have `expected`.
async fn until_store_host(client: &mut Classic, expected: SocketAddr) {
    let sent = until(&format!("offset ids name {expected}"), async || {
        let sent = client.ok(send("a", "")).await;
        let id = OffsetId { store_host: expected, log_offset: log_offset(&sent) };
        (sent.fields.get("msgId") == Some(&id.to_string())).then_some(sent)
    })
    .await;
    let pulled = client.ok(pull("t", number(&sent, "queueOffset"))).await;
    let viewed = client.ok(Frame::new(VIEW_MESSAGE_BY_ID).with("offset", log_offset(&sent))).await;
    assert_eq!([&pulled, &viewed].map(|frame| messages(frame)[0].store_host), [expected; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_vip_port_serves_clients_and_is_never_named() {
    let (classic, _claim) = own_address(19876).await;
    let server = server::start_with(|config| {
        config.listen.classic = Some(classic);
        config.groups[0].address = "0.0.0.0:8081".to_owned();
    })
    .await;
    let mut vip = Classic::connect((classic.ip(), 19874).into()).await;
    vip.ok(create_topic(1)).await;
    let route = vip.json(on_queue(GET_ROUTEINFO_BY_TOPIC, "t")).await;
    assert_eq!(route["brokerDatas"][0]["brokerAddrs"]["0"], classic.to_string());
    until_store_host(&mut vip, classic).await;

    // A consumer sends heartbeats and pulls to the classic port, and locks and commits to the VIP port.
    let mut consumer = Classic::connect(server.classic()).await;
    consumer.ok(heartbeat("a")).await;
    assert!(vip.locks("a").await);
    consumer.ok(heartbeat("a")).await;
    consumer.ok(pull("t", 0)).await;
    vip.ok(commit(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_starts_although_its_vip_port_is_in_use() {
    let (classic, _claim) = own_address(19876).await;
    let _other = TcpListener::bind((classic.ip(), 19874)).await.unwrap();
    let server = server::start_with(|config| config.listen.classic = Some(classic)).await;
    Classic::connect(server.classic()).await.ok(create_topic(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_host_is_the_resolved_address_in_the_routes_of_each_network() {
    let server = server::start_with(|config| {
        config.classic_addresses.set_pattern("localhost:1234".to_owned()).unwrap();
        config.listen.external = Some("127.0.0.1:0".parse().unwrap());
        config.groups[0].external_address = Some("192.0.2.7:443".to_owned());
    })
    .await;
    server.create_topic("t", 1).await;
    for (port, expected) in [(server.classic(), "127.0.0.1:1234"), (server.external(), "192.0.2.7:443")] {
        until_store_host(&mut Classic::connect(port).await, expected.parse().unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_tells_its_leader_the_store_host() {
    let (group, leader) = start_group(Plan::raft()).await;
    let mut client = connect(&group, leader + 1).await;
    until_store_host(&mut client, "192.0.2.1:9876".parse().unwrap()).await;
}
