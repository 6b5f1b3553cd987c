//! The memory that keys and properties take once they are decoded. Short ones take twenty times their size on the wire.

use mainstay_messaging::Publish;

/// Bytes of a decoded key or property besides its text: up to two strings, each with an allocation of its own.
pub const FIELD_OVERHEAD: usize = 2 * (size_of::<String>() + 32);

/// Keys and properties up to this size do not count, so that they do not make ordinary answers shorter.
const USUAL_BYTES: usize = 2 << 10;

/// Bytes that the keys and properties of a decoded message take beyond the usual.
pub(crate) fn unusual_field_bytes(message: &Publish) -> usize {
    let keys = message.keys.iter().map(String::len);
    let properties = message.properties.iter().map(|(name, value)| name.len() + value.len());
    keys.chain(properties).map(|text| FIELD_OVERHEAD + text).sum::<usize>().saturating_sub(USUAL_BYTES)
}
