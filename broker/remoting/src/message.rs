//! Messages as producers send them and as consumers get them, with their properties and ids.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use bytes::{BufMut, Bytes};
use crc_fast::CrcAlgorithm;

use crate::WireError;
use crate::reader::WireReader;

const MAGIC: u32 = 0xDAA3_20A7;
const BORN_HOST_V6: i32 = 16;
const STORE_HOST_V6: i32 = 32;
/// Clients read the length as a signed number, and silently drop a message with more.
const MAX_PROPERTIES_BYTES: usize = i16::MAX as usize;
const MAX_BATCH_MESSAGES: usize = 1 << 16;

/// The names and values in a text of properties. As in Java, pairs with an empty name or value are left out.
pub fn properties(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = text.split('\u{2}').filter_map(|pair| pair.split_once('\u{1}'));
    pairs.filter(|(name, value)| !name.is_empty() && !value.is_empty())
}

pub fn property<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    properties(text).find(|(other, _)| *other == name).map(|(_, value)| value)
}

/// Appends a property, unless it is empty, would make the message unreadable, or would be read as other properties.
pub fn push_property(text: &mut String, name: &str, value: &str) {
    let has_separator = name.contains(['\u{1}', '\u{2}']) || value.contains('\u{2}');
    if !value.is_empty()
        && !has_separator
        && text.len() + name.len() + value.len() + 2 <= MAX_PROPERTIES_BYTES
    {
        text.extend([name, "\u{1}", value, "\u{2}"]);
    }
}

/// A message of a producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentMessage<'a> {
    pub flag: i32,
    pub body: Bytes,
    pub properties: &'a str,
}

/// Decodes the body of a batch send.
///
/// # Errors
/// When a message is incomplete, or there are too many.
pub fn decode_batch(batch: &Bytes) -> Result<Vec<SentMessage<'_>>, WireError> {
    let (mut input, mut messages) = (WireReader(batch), Vec::new());
    while !input.0.is_empty() {
        input.array::<12>("size, magic and checksum in the batch")?;
        messages.push(SentMessage {
            flag: input.i32("flag in the batch")?,
            body: batch.slice_ref(input.counted::<4>("body in the batch")?),
            properties: input.text::<2>("properties in the batch")?,
        });
        WireError::at_most("number of messages in the batch", messages.len(), MAX_BATCH_MESSAGES)?;
    }
    Ok(messages)
}

/// A message for a consumer. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveredMessage<'a> {
    pub queue: u32,
    pub flag: i32,
    pub queue_offset: u64,
    /// Clients name the message by this number.
    pub log_offset: u64,
    /// Without the bits for address families.
    pub sys_flag: i32,
    pub born_at: u64,
    pub born_host: SocketAddr,
    pub stored_at: u64,
    pub store_host: SocketAddr,
    pub reconsume_times: u32,
    pub body: &'a [u8],
    /// At most 127 bytes.
    pub topic: &'a str,
    /// Made with [`push_property`].
    pub properties: &'a str,
}

impl<'a> DeliveredMessage<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let family = |host: SocketAddr, bit| if host.is_ipv6() { bit } else { 0 };
        out.put_u32(0);
        out.put_u32(MAGIC);
        out.put_u32(crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, self.body) as u32 & 0x7FFF_FFFF);
        out.put_u32(self.queue);
        out.put_i32(self.flag);
        out.put_u64(self.queue_offset);
        out.put_u64(self.log_offset);
        out.put_i32(
            self.sys_flag | family(self.born_host, BORN_HOST_V6) | family(self.store_host, STORE_HOST_V6),
        );
        out.put_u64(self.born_at);
        put_host(self.born_host, out);
        out.put_u64(self.stored_at);
        put_host(self.store_host, out);
        out.put_u32(self.reconsume_times);
        out.put_u64(0);
        out.put_u32(self.body.len() as u32);
        out.put_slice(self.body);
        out.put_u8(self.topic.len() as u8);
        out.put_slice(self.topic.as_bytes());
        out.put_u16(self.properties.len() as u16);
        out.put_slice(self.properties.as_bytes());
        let size = (out.len() - start) as u32;
        (&mut out[start..]).put_u32(size);
    }

    /// Decodes the body of a response, as a client does.
    ///
    /// # Errors
    /// When a message is incomplete.
    pub fn decode_all(body: &'a [u8]) -> Result<Vec<Self>, WireError> {
        let mut input = WireReader(body);
        std::iter::from_fn(|| (!input.0.is_empty()).then(|| Self::decode(&mut input))).collect()
    }

    fn decode(input: &mut WireReader<'a>) -> Result<Self, WireError> {
        input.array::<12>("size, magic and checksum")?;
        let (queue, flag) = (input.i32("queue")? as u32, input.i32("flag")?);
        let (queue_offset, log_offset) = (input.u64("queue offset")?, input.u64("commit log offset")?);
        let sys_flag = input.i32("sysFlag")?;
        Ok(Self {
            queue,
            flag,
            queue_offset,
            log_offset,
            sys_flag: sys_flag & !(BORN_HOST_V6 | STORE_HOST_V6),
            born_at: input.u64("born timestamp")?,
            born_host: host(input, sys_flag & BORN_HOST_V6)?,
            stored_at: input.u64("store timestamp")?,
            store_host: host(input, sys_flag & STORE_HOST_V6)?,
            reconsume_times: input.i32("reconsume times")? as u32,
            body: input.u64("transaction offset").and_then(|_| input.counted::<4>("body"))?,
            topic: input.text::<1>("topic")?,
            properties: input.text::<2>("properties")?,
        })
    }
}

fn put_host(host: SocketAddr, out: &mut Vec<u8>) {
    match host.ip() {
        IpAddr::V4(ip) => out.put_u32(ip.into()),
        IpAddr::V6(ip) => out.put_u128(ip.into()),
    }
    out.put_u32(host.port().into());
}

fn host(input: &mut WireReader<'_>, v6_bit: i32) -> Result<SocketAddr, WireError> {
    let ip = if v6_bit == 0 { input.array::<4>("host")?.into() } else { input.array::<16>("host")?.into() };
    Ok(SocketAddr::new(ip, input.i32("port")? as u16))
}

/// The offset message id. To look a message up by it, a client connects to `store_host`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetId {
    pub store_host: SocketAddr,
    pub log_offset: u64,
}

impl OffsetId {
    /// `None` if the text is not an offset message id.
    pub fn log_offset_in(id: &str) -> Option<u64> {
        let digits = id.get(id.len().checked_sub(16)?..).filter(|_| matches!(id.len(), 32 | 56))?;
        u64::from_str_radix(digits, 16).ok()
    }
}

impl fmt::Display for OffsetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.store_host.ip() {
            IpAddr::V4(ip) => write!(f, "{:08X}", u32::from(ip))?,
            IpAddr::V6(ip) => write!(f, "{:032X}", u128::from(ip))?,
        }
        write!(f, "{:08X}{:016X}", self.store_host.port(), self.log_offset)
    }
}

/// The handle for recalling a delayed message. Clients read only the name of the broker from it.
pub fn recall_handle(topic: &str, broker: &str, deliver_at: u64, id: impl fmt::Display) -> String {
    URL_SAFE.encode(format!("v1 {topic} {broker} {deliver_at} {id}"))
}

/// The id that was given to [`recall_handle`].
pub fn id_in_recall_handle(handle: &str) -> Option<String> {
    let text = String::from_utf8(URL_SAFE.decode(handle).ok()?).ok()?;
    text.strip_prefix("v1 ")?.split(' ').nth(3).map(str::to_owned)
}
