//! The network of a local cluster: one namespace for each node, connected by a bridge in the namespace of the control
//! plane. It has no route out of the machine.

use std::process::Command;

use anyhow::{Context, Result};

use super::layout::{CONTROL_ADDRESS, Layout, Node, OUTSIDE_ADDRESS, SERVICE_RANGE};
use crate::command;

const BRIDGE: &str = "bridge";

/// Creates namespaces, links, addresses and routes.
pub(super) fn create(layout: &Layout, nodes: &[Node]) -> Result<()> {
    let control = layout.control_network();
    ip(&["netns", "add", &control])?;
    ip(&["-n", &control, "link", "set", "lo", "up"])?;
    ip(&["-n", &control, "link", "add", BRIDGE, "type", "bridge"])?;
    ip(&["-n", &control, "address", "add", &format!("{CONTROL_ADDRESS}/24"), "dev", BRIDGE])?;
    ip(&["-n", &control, "link", "set", BRIDGE, "up"])?;
    forward_packets(&control)?;
    // This route only lets packets for Services pass the route lookup. Then the rules of kube-proxy replace their
    // destination by a pod. On the nodes, the default route has the same effect.
    ip(&["-n", &control, "route", "add", SERVICE_RANGE, "dev", BRIDGE])?;
    // It gets no routes, so it reaches only the nodes.
    connect(layout, &layout.outside_network(), "outside", OUTSIDE_ADDRESS)?;
    for node in nodes {
        create_node(layout, node).with_context(|| format!("connect {}", node.name()))?;
    }
    for node in nodes {
        ip(&["-n", &control, "route", "add", &node.pod_range(), "via", &node.address()])?;
        for other in nodes.iter().filter(|other| other.name() != node.name()) {
            ip(&["-n", &node.global_name(), "route", "add", &other.pod_range(), "via", &other.address()])?;
        }
    }
    Ok(())
}

fn create_node(layout: &Layout, node: &Node) -> Result<()> {
    let network = node.global_name();
    connect(layout, &network, &node.name(), &node.address())?;
    ip(&["-n", &network, "route", "add", "default", "via", CONTROL_ADDRESS])?;
    forward_packets(&network)
}

/// Creates a namespace, and connects it to the bridge by a link with this name.
fn connect(layout: &Layout, network: &str, link: &str, address: &str) -> Result<()> {
    let control = layout.control_network();
    ip(&["netns", "add", network])?;
    ip(&["-n", network, "link", "set", "lo", "up"])?;
    // Both ends are created directly in their namespaces, so the network of the machine never changes.
    ip(&[
        "link", "add", "name", link, "netns", &control, "type", "veth", "peer", "name", "eth0", "netns",
        network,
    ])?;
    ip(&["-n", &control, "link", "set", link, "master", BRIDGE, "up"])?;
    ip(&["-n", network, "address", "add", &format!("{address}/24"), "dev", "eth0"])?;
    ip(&["-n", network, "link", "set", "eth0", "up"])
}

/// Connects a node to the bridge, or disconnects it.
pub(super) fn set_link(layout: &Layout, node: &str, up: bool) -> Result<()> {
    ip(&["-n", &layout.control_network(), "link", "set", node, if up { "up" } else { "down" }])
}

/// A free TCP port of the host.
pub(super) fn free_host_port() -> Result<u16> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").context("find a free port")?;
    Ok(listener.local_addr().context("find a free port")?.port())
}

fn forward_packets(network: &str) -> Result<()> {
    let setting = "echo 1 > /proc/sys/net/ipv4/ip_forward";
    command::output(
        Command::new("nsenter").arg(format!("--net=/run/netns/{network}")).args(["sh", "-c", setting]),
    )?;
    Ok(())
}

fn ip(arguments: &[&str]) -> Result<()> {
    command::output(Command::new("ip").args(arguments).env("PATH", command::search_path())).map(drop)
}
