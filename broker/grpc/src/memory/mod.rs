//! Makes gRPC calls pay for their memory from the broker's budget, while their bytes arrive.

mod decoded_size;
mod framing;
mod request_body;
mod requests;
mod responses;

pub(crate) use self::decoded_size::{DecodedSize, RequestShape};
pub(crate) use self::requests::{MemoryLimited, Payer, reject_unread, try_reserve_call};
pub(crate) use self::responses::pay_for_response;
