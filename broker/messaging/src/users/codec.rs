//! Encodes users for records and snapshots.

use bytes::{BufMut, BytesMut};

use super::rights::{Grant, MAX_GRANTS, Pattern, ResourceKind, Rights, UserActions};
use super::{ChangeUser, CreateUser, MAX_SECRET_LEN, MAX_USER_LEN, User, UserSecret};
use crate::codec::fields::{DecodeError, EXTENDED, Reader, WriteFields};
use crate::codec::settings;
use crate::quota::UserQuota;
use crate::types::Revision;

pub(crate) fn put_user(user: &User, out: &mut BytesMut) {
    out.put_text(user.name.as_str());
    out.put_text(user.secret.expose());
    put_limits(&user.rights, &user.quota, out);
    out.put_number(user.revision.0);
}

pub(crate) fn user(input: &mut Reader<'_>) -> Result<User, DecodeError> {
    let CreateUser { name, secret, rights, quota } = decode_create(input)?;
    Ok(User { name, secret, rights, quota, revision: Revision(input.number("user revision")?) })
}

/// Maximum length of a user without grants, in bytes.
const USER_LEN: usize = MAX_USER_LEN + MAX_SECRET_LEN + 96;

/// Maximum length of a user with these rights, in bytes.
pub(crate) fn length(rights: &Rights) -> usize {
    let grants = match rights {
        Rights::Admin => 0,
        Rights::Granted(grants) => grants.iter().map(|grant| grant.on.name.len() + 5).sum(),
    };
    USER_LEN + grants
}

pub(crate) fn encode_create(create: &CreateUser, out: &mut BytesMut) {
    out.put_text(create.name.as_str());
    out.put_text(create.secret.expose());
    put_limits(&create.rights, &create.quota, out);
}

pub(crate) fn decode_create(input: &mut Reader<'_>) -> Result<CreateUser, DecodeError> {
    let (name, secret) = (input.name("user")?, input.name("secret")?);
    let quota = input.extension(settings::user_quota)?.unwrap_or_default();
    Ok(CreateUser { name, secret, rights: rights(input, "rights")?, quota })
}

fn put_limits(rights: &Rights, quota: &UserQuota, out: &mut BytesMut) {
    put_quota(Some(quota).filter(|quota| **quota != UserQuota::default()), out);
    put_rights(rights, out);
}

fn put_quota(quota: Option<&UserQuota>, out: &mut BytesMut) {
    if let Some(quota) = quota {
        out.put_u8(EXTENDED);
        settings::put_user_quota(quota, out);
    }
}

pub(crate) fn encode_change(change: &ChangeUser, out: &mut BytesMut) {
    out.put_text(change.name.as_str());
    out.put_optional_text(change.secret.as_ref().map(UserSecret::expose));
    put_quota(change.quota.as_ref(), out);
    out.put_u8(change.rights.is_some().into());
    change.rights.iter().for_each(|rights| put_rights(rights, out));
}

pub(crate) fn decode_change(input: &mut Reader<'_>) -> Result<ChangeUser, DecodeError> {
    Ok(ChangeUser {
        name: input.name("user")?,
        secret: input.optional("secret", Reader::name)?,
        quota: input.extension(settings::user_quota)?,
        rights: input.optional("rights", rights)?,
    })
}

fn put_rights(rights: &Rights, out: &mut BytesMut) {
    match rights {
        Rights::Admin => out.put_u8(1),
        Rights::Granted(grants) => {
            out.put_u8(2);
            out.put_number(grants.len() as u64);
            for grant in grants {
                out.put_u8(grant.actions.bits());
                out.put_u8(match grant.on.kind {
                    ResourceKind::Topic => 1,
                    ResourceKind::Group => 2,
                });
                out.put_u8(grant.on.is_prefix.into());
                out.put_text(&grant.on.name);
            }
        }
    }
}

fn rights(input: &mut Reader<'_>, field: &'static str) -> Result<Rights, DecodeError> {
    match input.byte(field)? {
        1 => Ok(Rights::Admin),
        2 => {
            let grants = input.list("grants", grant)?;
            if grants.len() > MAX_GRANTS || !grants.is_sorted_by(|a, b| a.on < b.on) {
                return Err(DecodeError::Invalid("grants"));
            }
            Ok(Rights::Granted(grants))
        }
        _ => Err(DecodeError::Invalid(field)),
    }
}

fn grant(input: &mut Reader<'_>) -> Result<Grant, DecodeError> {
    const FIELD: &str = "grant";
    let illegal = DecodeError::Invalid(FIELD);
    let actions = UserActions::from_bits(input.byte(FIELD)?).ok_or(illegal.clone())?;
    let kind = match input.byte(FIELD)? {
        1 => ResourceKind::Topic,
        2 => ResourceKind::Group,
        _ => return Err(illegal),
    };
    let is_prefix = match input.byte(FIELD)? {
        0 => false,
        1 => true,
        _ => return Err(illegal),
    };
    let on = Pattern::checked(kind, input.text(FIELD)?, is_prefix).ok_or(illegal)?;
    Ok(Grant { actions, on })
}
