//! The signature of a request: HMAC-SHA1 of the values of its fields, sorted by name, and its body.
//!
//! It covers neither the request code, nor the names of fields, nor a time. An eavesdropper can repeat a request.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;

use crate::Frame;

pub const ACCESS_KEY: &str = "AccessKey";
pub const SIGNATURE: &str = "Signature";

/// Clients add these after signing.
const UNSIGNED: [&str; 3] = [SIGNATURE, "__ZONE_NAME", "__ZONE_MODE"];
/// Only some clients sign these.
const SOMETIMES_SIGNED: [&str; 3] = ["_UNIQUE_KEY_QUERY", "SecurityToken", "ReqT"];

/// The signature that current Java clients compute.
pub fn sign(frame: &Frame, secret: &str) -> String {
    sign_without(frame, secret, SIGNATURE)
}

/// All signatures that some client would compute.
pub fn accepted(frame: &Frame, secret: &str) -> impl Iterator<Item = String> {
    let present = SOMETIMES_SIGNED.into_iter().filter(|name| frame.fields.get(name).is_some());
    [SIGNATURE].into_iter().chain(present).map(|name| sign_without(frame, secret, name))
}

fn sign_without(frame: &Frame, secret: &str, omitted: &str) -> String {
    let mut fields: Vec<_> =
        frame.fields.iter().filter(|(name, _)| *name != omitted && !UNSIGNED.contains(name)).collect();
    fields.sort_by_key(|(name, _)| *name);
    let mut signer =
        hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes()));
    fields.iter().for_each(|(_, value)| signer.update(value.as_bytes()));
    signer.update(&frame.body);
    STANDARD.encode(signer.sign())
}
