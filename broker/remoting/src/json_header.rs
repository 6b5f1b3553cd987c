//! The JSON header. Values of fields are written as strings, but the C++ client sends numbers as well.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::fields::MAX_FIELDS;
use crate::{Fields, Frame, FrameKind, HeaderFormat, Language, WireError};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonHeader<'a> {
    code: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    ext_fields: Option<Cow<'a, Fields>>,
    #[serde(default)]
    flag: i32,
    #[serde(default, borrow)]
    language: Scalar<'a>,
    #[serde(default)]
    opaque: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    remark: Option<Cow<'a, str>>,
    #[serde(default)]
    version: i32,
}

pub(crate) fn decode(header: &[u8]) -> Result<Frame, WireError> {
    let text = std::str::from_utf8(header).map_err(|_| WireError::Invalid("UTF-8 of the header"))?;
    let header: JsonHeader<'_> =
        serde_json::from_str(text).map_err(|error| WireError::json("header", &error))?;
    Ok(Frame {
        format: HeaderFormat::Json,
        kind: FrameKind::of_flag(header.flag),
        code: header.code,
        opaque: header.opaque,
        language: Language::named(&header.language.0),
        version: header.version,
        remark: header.remark.unwrap_or_default().into_owned(),
        fields: header.ext_fields.unwrap_or_default().into_owned(),
        body: Bytes::new(),
    })
}

pub(crate) fn encode(frame: &Frame, out: &mut Vec<u8>) {
    let header = JsonHeader {
        code: frame.code,
        ext_fields: (frame.fields.iter().len() > 0).then_some(Cow::Borrowed(&frame.fields)),
        flag: frame.kind as i32,
        language: Scalar(frame.language.name().into()),
        opaque: frame.opaque,
        remark: (!frame.remark.is_empty()).then_some(Cow::Borrowed(&frame.remark)),
        version: frame.version,
    };
    // Writing strings and numbers to a Vec does not fail.
    let _ = serde_json::to_writer(out, &header);
}

/// A string, number or boolean as text. `null` is empty.
#[derive(Default, Serialize)]
pub(crate) struct Scalar<'a>(pub(crate) Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for Scalar<'a> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(ScalarVisitor).map(Scalar)
    }
}

struct ScalarVisitor;

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = Cow<'de, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, an integer or a boolean")
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<Self::Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Self::Value, E> {
        Ok(value.to_owned().into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Self::Value, E> {
        Ok(value.to_string().into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Self::Value, E> {
        Ok(value.to_string().into())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
        Ok(value.to_string().into())
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok("".into())
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(FieldsVisitor)
    }
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("extFields as an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
        let mut fields = Fields::with_capacity(256);
        while let Some((Scalar(name), Scalar(value))) = map.next_entry()? {
            fields.push(&name, value);
            WireError::at_most("number of extFields", fields.iter().len(), MAX_FIELDS)
                .map_err(A::Error::custom)?;
        }
        Ok(fields)
    }
}
