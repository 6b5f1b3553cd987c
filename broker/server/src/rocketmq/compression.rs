//! Decompresses bodies for consumers that cannot do it: gRPC clients know only gzip, and classic clients never do.

use std::io::Read;

use flate2::read::{MultiGzDecoder, ZlibDecoder};
use mainstay_messaging::{Encoding, Publish};

use super::limits::MAX_BODY_BYTES;

/// Names the compression of a body that is damaged, or too large without it. Such a body is delivered as it is.
const ENCODING_PROPERTY: &str = "MAINSTAY_BODY_ENCODING";

/// The compressions that a client library can undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Codecs(&'static [Encoding]);

impl Codecs {
    pub(crate) const NONE: Self = Self(&[]);
    pub(crate) const ALL: Self = Self(&[Encoding::Gzip, Encoding::Zlib, Encoding::Lz4, Encoding::Zstd]);
    pub(crate) const GRPC: Self = Self(&[Encoding::Gzip]);
    /// Only newer Java clients know more.
    pub(crate) const CLASSIC: Self = Self(&[Encoding::Zlib]);

    /// Makes the body readable with these codecs. Returns how many bytes that may have taken.
    pub(crate) fn adapt(self, message: &mut Publish) -> usize {
        if message.encoding != Encoding::Identity && !self.0.contains(&message.encoding) {
            let encoding = std::mem::replace(&mut message.encoding, Encoding::Identity);
            let Some(body) = decompress(encoding, &message.body) else {
                message
                    .properties
                    .push((ENCODING_PROPERTY.to_owned(), format!("{encoding:?}").to_lowercase()));
                return MAX_BODY_BYTES;
            };
            message.body = body.into();
        }
        message.body.len()
    }
}

fn decompress(encoding: Encoding, body: &[u8]) -> Option<Vec<u8>> {
    let decoder: Box<dyn Read> = match encoding {
        Encoding::Identity => Box::new(body),
        Encoding::Gzip => Box::new(MultiGzDecoder::new(body)),
        Encoding::Zlib => Box::new(ZlibDecoder::new(body)),
        Encoding::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(body)),
        Encoding::Zstd => return decompress_zstd(body),
    };
    let mut plain = Vec::new();
    let length = decoder.take(MAX_BODY_BYTES as u64 + 1).read_to_end(&mut plain).ok()?;
    (length <= MAX_BODY_BYTES).then_some(plain)
}

/// The streaming decoder would first fill a window whose size the sender chooses.
fn decompress_zstd(mut body: &[u8]) -> Option<Vec<u8>> {
    let mut decoder = ruzstd::decoding::FrameDecoder::new();
    decoder.init(&mut body).ok()?;
    let limit = ruzstd::decoding::BlockDecodingStrategy::UptoBytes(MAX_BODY_BYTES + 1);
    let is_complete = decoder.decode_blocks(&mut body, limit).ok()?;
    decoder.collect().filter(|plain| is_complete && plain.len() <= MAX_BODY_BYTES)
}
