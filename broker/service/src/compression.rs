//! Decompresses bodies for consumers that cannot do it: gRPC clients know only gzip, and classic clients never do.
//!
//! Invariant: a compressed body is stored only if it can be decompressed within the limit for bodies. So consumers of
//! both protocols get the bytes that were sent.

use std::io;
use std::io::{Read, Write};

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use mainstay_messaging::{Encoding, Publish};
use tokio::sync::Mutex;

use crate::error::{Error, MessageField, Reason, Result};
use crate::publish::limits::MAX_BODY_BYTES;

/// Names the compression of an unreadable body, which only an older version can have stored. It is delivered as it is.
const ENCODING_PROPERTY: &str = "MAINSTAY_BODY_ENCODING";
const GZIP_MAGIC: [u8; 2] = [0x1F, 0x8B];
/// Bodies with up to this many plain bytes are checked at once.
const SMALL_BODY_BYTES: usize = 256 << 10;
/// Larger bodies take turns. A few kilobytes can cost milliseconds, and many of them would keep the replica from
/// running.
static LARGE_CHECKS: Mutex<()> = Mutex::const_new(());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unreadable {
    TooLarge,
    Damaged,
}

/// The compressions that a client library can undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Codecs(&'static [Encoding]);

impl Codecs {
    pub const NONE: Self = Self(&[]);
    pub const ALL: Self = Self(&[Encoding::Gzip, Encoding::Zlib, Encoding::Lz4, Encoding::Zstd]);
    pub const GRPC: Self = Self(&[Encoding::Gzip]);
    /// Only newer Java clients know more.
    pub const CLASSIC: Self = Self(&[Encoding::Zlib]);

    /// Makes the body readable with these codecs. Returns how many bytes that may have taken.
    pub fn adapt(self, message: &mut Publish) -> usize {
        if message.encoding != Encoding::Identity && !self.0.contains(&message.encoding) {
            let encoding = std::mem::replace(&mut message.encoding, Encoding::Identity);
            let mut body = Vec::new();
            if decompress(encoding, &message.body, MAX_BODY_BYTES, &mut body).is_err() {
                message.properties.push((ENCODING_PROPERTY.to_owned(), encoding.to_string()));
                return MAX_BODY_BYTES;
            }
            message.body = body.into();
        }
        message.body.len()
    }
}

/// Rejects a compressed body that [`Codecs::adapt`] could not decompress. The plain bytes are not kept.
pub(crate) async fn check_compressed(encoding: Encoding, body: &[u8]) -> Result<()> {
    let mut checked = decompress(encoding, body, SMALL_BODY_BYTES, &mut io::sink());
    if checked == Err(Unreadable::TooLarge) {
        let _turn = LARGE_CHECKS.lock().await;
        checked = decompress(encoding, body, MAX_BODY_BYTES, &mut io::sink());
        // Other tasks get this thread before the next large body does.
        tokio::task::yield_now().await;
    }
    checked.map_err(|problem| match problem {
        Unreadable::TooLarge => Error::new(
            Reason::InvalidMessage(MessageField::BodySize),
            format!("message body has more than {MAX_BODY_BYTES} bytes when it is decompressed"),
        ),
        Unreadable::Damaged => Error::new(
            Reason::InvalidMessage(MessageField::Compression),
            format!("message body is marked as compressed with {encoding}, but cannot be decompressed"),
        ),
    })
}

/// Writes the plain bytes to `plain`. Time and memory are bounded by `limit`, whatever the body claims.
fn decompress(
    encoding: Encoding,
    mut body: &[u8],
    limit: usize,
    plain: &mut impl Write,
) -> std::result::Result<(), Unreadable> {
    if body.len() > limit {
        return Err(Unreadable::TooLarge);
    }
    let (is_gzip, unread) = (body.starts_with(&GZIP_MAGIC), &mut body);
    match encoding {
        Encoding::Identity => copy(unread, limit, plain),
        Encoding::Gzip if is_gzip => copy(MultiGzDecoder::new(unread), limit, plain),
        // Some gRPC clients, and RocketMQ's proxy, call zlib GZIP.
        Encoding::Gzip | Encoding::Zlib => copy(ZlibDecoder::new(unread), limit, plain),
        Encoding::Lz4 => copy(lz4_flex::frame::FrameDecoder::new(unread), limit, plain),
        // The sender chooses the size of the window, but only the part that is written takes memory.
        Encoding::Zstd => match zstd::Decoder::with_buffer(unread) {
            Ok(decoder) => copy(decoder.single_frame(), limit, plain),
            Err(_) => Err(Unreadable::Damaged),
        },
    }?;
    // Consumers would not get what follows the first frame.
    if body.is_empty() { Ok(()) } else { Err(Unreadable::Damaged) }
}

fn copy(decoder: impl Read, limit: usize, plain: &mut impl Write) -> std::result::Result<(), Unreadable> {
    let bytes = io::copy(&mut decoder.take(limit as u64 + 1), plain).map_err(|_| Unreadable::Damaged)?;
    if bytes > limit as u64 { Err(Unreadable::TooLarge) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compress(encoding: Encoding, plain: &[u8]) -> Vec<u8> {
        let (mut body, level) = (Vec::new(), flate2::Compression::fast());
        match encoding {
            Encoding::Identity => body.extend(plain),
            Encoding::Gzip => {
                flate2::read::GzEncoder::new(plain, level).read_to_end(&mut body).unwrap();
            }
            Encoding::Zlib => {
                flate2::read::ZlibEncoder::new(plain, level).read_to_end(&mut body).unwrap();
            }
            Encoding::Lz4 => {
                let mut encoder = lz4_flex::frame::FrameEncoder::new(&mut body);
                encoder.write_all(plain).unwrap();
                encoder.finish().unwrap();
            }
            Encoding::Zstd => body = zstd::encode_all(plain, 1).unwrap(),
        }
        body
    }

    #[test]
    fn every_codec_yields_all_bytes_or_says_why_not() {
        let text: Vec<u8> = (0..500).flat_map(|n| format!("order {} is paid;", n * n).into_bytes()).collect();
        for &encoding in Codecs::ALL.0 {
            let (body, mut plain) = (compress(encoding, &text), Vec::new());
            assert_eq!(decompress(encoding, &body, text.len(), &mut plain), Ok(()), "{encoding:?}");
            assert_eq!(plain, text);
            for (body, limit, problem) in [
                (&body[..], text.len() - 1, Unreadable::TooLarge),
                (&body[..body.len() / 2], text.len(), Unreadable::Damaged),
                (&[&body[..], b"more"].concat()[..], text.len(), Unreadable::Damaged),
            ] {
                assert_eq!(decompress(encoding, body, limit, &mut io::sink()), Err(problem), "{encoding:?}");
            }
        }
        // One block with 1000 matches of the greatest length, which make 125 MiB.
        let bomb =
            [&b"\x28\xb5\x2f\xfd\0\x88\xc5\x3e\0\0\x83\xe8\x54\0\0\x34"[..], &[0xFF; 2000], b"\x01"].concat();
        assert!(decompress(Encoding::Zstd, &bomb, MAX_BODY_BYTES, &mut io::sink()).is_err());
        let zlib = compress(Encoding::Zlib, &text);
        assert_eq!(decompress(Encoding::Gzip, &zlib, text.len(), &mut io::sink()), Ok(()));
    }
}
