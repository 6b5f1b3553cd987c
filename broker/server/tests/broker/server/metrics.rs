//! Reads a broker's metrics.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The number of waiting long polls in the broker with this HTTP port.
pub(crate) async fn polls_waiting(http: SocketAddr) -> u64 {
    read_metric(http, "mainstay_long_polls_waiting").await
}

/// The answer to a scrape.
pub(crate) async fn scrape(http: SocketAddr) -> String {
    let mut stream = TcpStream::connect(http).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

/// The value of one metric.
pub(crate) async fn read_metric(http: SocketAddr, name: &str) -> u64 {
    let text = scrape(http).await;
    let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{name} in {text}"));
    line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64
}
