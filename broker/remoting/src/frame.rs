//! Frames: a length, a header and a body. Both sides of a connection send requests, and answer them in any order.

use std::fmt::Display;

use bytes::{BufMut, Bytes};

use crate::reader::WireReader;
use crate::{Fields, WireError, compact_header, json_header};

/// Java clients close a connection after a longer frame.
const MAX_FRAME_BYTES: usize = (16 << 20) - 4;
/// Enough for the longest properties with JSON's escapes.
const MAX_HEADER_BYTES: usize = 256 << 10;
/// RocketMQ 5.3.3. Clients choose their features by it.
const VERSION: i32 = 479;

const LANGUAGES: [&str; 14] = [
    "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP", "OMS",
    "RUST", "NODE_JS",
];

/// The language of a client library.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Language(pub(crate) u8);

impl Language {
    pub const GO: Self = Self(9);
    const OTHER: Self = Self(7);

    pub(crate) fn named(name: &str) -> Self {
        LANGUAGES.iter().position(|known| *known == name).map_or(Self::OTHER, |number| Self(number as u8))
    }

    pub fn name(self) -> &'static str {
        LANGUAGES.get(usize::from(self.0)).unwrap_or(&"OTHER")
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HeaderFormat {
    #[default]
    Json = 0,
    Compact = 1,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FrameKind {
    #[default]
    Request = 0,
    Response = 1,
    /// A request that gets no response.
    OneWay = 2,
}

impl FrameKind {
    pub(crate) const fn of_flag(flag: i32) -> Self {
        match flag & 3 {
            0 => Self::Request,
            2 => Self::OneWay,
            _ => Self::Response,
        }
    }
}

/// A request or a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frame {
    pub format: HeaderFormat,
    pub kind: FrameKind,
    pub code: i32,
    /// Chosen by the sender of a request, and repeated in the response.
    pub opaque: i32,
    pub language: Language,
    pub version: i32,
    /// The reason for an error.
    pub remark: String,
    pub fields: Fields,
    pub body: Bytes,
}

impl Frame {
    pub fn new(code: i32) -> Self {
        Self { code, version: VERSION, fields: Fields::with_capacity(192), ..Self::default() }
    }

    pub fn one_way(code: i32) -> Self {
        Self { kind: FrameKind::OneWay, ..Self::new(code) }
    }

    #[must_use]
    pub fn with(mut self, name: &str, value: impl Display) -> Self {
        self.fields.push(name, value);
        self
    }

    #[must_use]
    pub fn with_body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// Makes this frame the response to `request`.
    #[must_use]
    pub fn answering(self, request: &Self) -> Self {
        Self { kind: FrameKind::Response, format: request.format, opaque: request.opaque, ..self }
    }

    /// The number of bytes that follow the first eight of a frame.
    ///
    /// # Errors
    /// When the lengths are too large or contradict each other.
    pub fn remaining_length(start: [u8; 8]) -> Result<usize, WireError> {
        let start = u64::from_be_bytes(start);
        let length = WireError::at_most("frame length", (start >> 32) as usize, MAX_FRAME_BYTES)?;
        let remaining = length.checked_sub(4).ok_or(WireError::Invalid("frame length"))?;
        WireError::at_most("header length", start as usize & 0xff_ffff, remaining.min(MAX_HEADER_BYTES))?;
        Ok(remaining)
    }

    /// Decodes one whole frame. The body shares the memory of `bytes`.
    ///
    /// # Errors
    /// When a length or the header is invalid.
    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let mut input = WireReader(WireReader(bytes).counted::<4>("frame")?);
        let ([format], header) = (input.array("serialize type")?, input.counted::<3>("header")?);
        let frame = match format {
            0 => json_header::decode(header)?,
            1 => compact_header::decode(header)?,
            _ => return Err(WireError::Invalid("serialize type")),
        };
        Ok(frame.with_body(bytes.slice_ref(input.0)))
    }

    /// Appends everything before the body.
    pub fn encode_head(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.put_u64(0);
        match self.format {
            HeaderFormat::Json => json_header::encode(self, out),
            HeaderFormat::Compact => compact_header::encode(self, out),
        }
        let header = out.len() - start - 8;
        let mut lengths = &mut out[start..];
        lengths.put_u32((4 + header + self.body.len()) as u32);
        lengths.put_u32((self.format as u32) << 24 | header as u32);
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(512 + self.body.len());
        self.encode_head(&mut out);
        out.put_slice(&self.body);
        out.into()
    }
}
