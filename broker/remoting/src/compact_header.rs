//! The binary header, which RocketMQ calls serialize type `ROCKETMQ`. Its code has only 16 bits.

use bytes::{BufMut, Bytes};

use crate::fields::MAX_FIELDS;
use crate::reader::WireReader;
use crate::{Fields, Frame, FrameKind, HeaderFormat, Language, WireError};

pub(crate) fn decode(header: &[u8]) -> Result<Frame, WireError> {
    let mut input = WireReader(header);
    Ok(Frame {
        format: HeaderFormat::Compact,
        code: i16::from_be_bytes(input.array("code")?).into(),
        language: Language(u8::from_be_bytes(input.array("language")?)),
        version: i16::from_be_bytes(input.array("version")?).into(),
        opaque: input.i32("opaque")?,
        kind: FrameKind::of_flag(input.i32("flag")?),
        remark: input.text::<4>("remark")?.to_owned(),
        fields: fields(WireReader(input.counted::<4>("extFields")?))?,
        body: Bytes::new(),
    })
}

fn fields(mut input: WireReader<'_>) -> Result<Fields, WireError> {
    let mut fields = Fields::with_capacity(input.0.len());
    while !input.0.is_empty() {
        fields.push(input.text::<2>("name in extFields")?, input.text::<4>("value in extFields")?);
        WireError::at_most("number of extFields", fields.iter().len(), MAX_FIELDS)?;
    }
    Ok(fields)
}

pub(crate) fn encode(frame: &Frame, out: &mut Vec<u8>) {
    out.put_i16(frame.code as i16);
    out.put_u8(frame.language.0);
    out.put_i16(frame.version as i16);
    out.put_i32(frame.opaque);
    out.put_i32(frame.kind as i32);
    out.put_u32(frame.remark.len() as u32);
    out.put_slice(frame.remark.as_bytes());
    out.put_u32(frame.fields.iter().map(|(name, value)| 6 + name.len() + value.len()).sum::<usize>() as u32);
    for (name, value) in frame.fields.iter() {
        out.put_u16(name.len() as u16);
        out.put_slice(name.as_bytes());
        out.put_u32(value.len() as u32);
        out.put_slice(value.as_bytes());
    }
}
