//! Replacement of invalid UTF-8 in requests.
//!
//! Kafka reads every string lossily, and clients put arbitrary bytes into free-text fields such as offset metadata.
//! Decoded strings borrow from the frame, so such a request is rewritten and decoded again.

use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;

use crate::api_key::ApiKey;
use crate::decoder::{DecodeError, Decoder, InvalidString};
use crate::encoder::Encoder;
use crate::header::RequestHeader;
use crate::message::Message;

macro_rules! request_decoder {
    ($(
        $(#[$meta:meta])*
        $name:ident = $key:literal, versions $min:literal - $max:literal, advertised from $advertised:literal,
            flexible $($flexible:literal)? $(+)? $($none:ident)?; $module:ident $request:ident $response:ident;
    )*) => {
        fn skip_request(api: ApiKey, version: i16, decoder: &mut Decoder<'_>) -> Result<(), DecodeError> {
            match api {
                $(ApiKey::$name => crate::api::$module::$request::decode(decoder, version).map(drop),)*
            }
        }
    };
}

crate::api_table!(request_decoder);

/// Returns a request frame, without length prefix, in whose body each invalid UTF-8 sequence has become U+FFFD.
///
/// Returns `None` if there is no such sequence, if the request has another error, or if a string becomes too long.
pub fn replace_invalid_utf8(frame: &[u8]) -> Option<Vec<u8>> {
    let invalid = RefCell::default();
    let mut decoder = Decoder::for_request(frame);
    let header = RequestHeader::decode(&mut decoder).ok()?;
    skip_request(header.api()?, header.request_api_version, &mut decoder.listing_invalid_strings(&invalid)).ok()?;

    let mut encoder = Encoder::new();
    let mut copied = 0;
    for InvalidString { after, length, is_compact } in invalid.take() {
        let text = frame.len() - after - length..frame.len() - after;
        // A compact length, possibly not minimal, ends at the text. Finding its start takes decoding each candidate.
        let is_prefix = |start: &usize| {
            let mut prefix = Decoder::new(&frame[*start..text.start]);
            prefix.uvarint() == Ok(length as u32 + 1) && prefix.remaining() == 0
        };
        let start = if is_compact { (copied..text.start).rev().find(is_prefix)? } else { text.start - 2 };
        encoder.put_slice(&frame[copied..start]);
        encoder.put_string(Some(&String::from_utf8_lossy(&frame[text.clone()])), is_compact).ok()?;
        copied = text.end;
    }
    encoder.put_slice(&frame[copied..]);
    (copied > 0).then(|| encoder.into_segments().concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::describe_groups::DescribeGroupsRequest;
    use crate::frame::encode_request;

    fn frame(version: i16, groups: &[&str]) -> Vec<u8> {
        let header = RequestHeader { request_api_key: 15, request_api_version: version, ..Default::default() };
        let request = DescribeGroupsRequest { groups: groups.into(), ..Default::default() };
        encode_request(&header, &request).unwrap().concat().split_off(4)
    }

    #[test]
    fn lengths_grow_with_the_replacements() {
        // The compact length of the second name grows from one byte to two; that of the third has two already.
        let names = ["caf~".into(), "~".repeat(100), "valid".into(), "a~".repeat(200)];
        let replaced = names.each_ref().map(|name| name.replace('~', "\u{fffd}"));
        let latin1 =
            |frame: Vec<u8>| frame.into_iter().map(|byte| if byte == b'~' { 0xe9 } else { byte }).collect::<Vec<_>>();
        for version in [0, 5] {
            let valid = frame(version, &names.each_ref().map(String::as_str));
            assert_eq!(replace_invalid_utf8(&valid), None);
            let expected = frame(version, &replaced.each_ref().map(String::as_str));
            assert_eq!(replace_invalid_utf8(&latin1(valid)), Some(expected));
            assert_eq!(replace_invalid_utf8(&latin1(frame(version, &[&"~".repeat(11_000)]))), None, "too long");
        }
    }
}
