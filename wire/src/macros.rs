//! The `message!` macro, which generates structs and codecs from a Kafka message schema.
//!
//! ```text
//! message! {
//!     versions 3-13, flexible 9+;             // of the whole message; `flexible none` if it never is
//!
//!     /// A Produce request.
//!     pub struct ProduceRequest<'a> {          // the first struct is the message itself
//!         /// The topic name.
//!         name: &'a str [0-12, ignorable],     // field: type [versions, options]
//!     }
//!
//!     pub struct TopicProduceData<'a> { .. }   // the structs in it; without <'a> if nothing in it borrows
//! }
//! ```
//!
//! Versions are written as in Kafka's message definitions: `3+`, `0-12`, `8`. Options, in any order:
//! - `nullable 8+`: the versions in which the field may be null; its type must be an `Option`.
//! - `tag 0`: a tagged field. Tags must be declared in ascending order.
//! - `default -1`: the value if the field is absent. Otherwise the type's `Default` is used.
//! - `ignorable`: the field is silently omitted in versions that lack it. Otherwise a non-default value is an error.

/// Declares a message's structs and implements their codecs.
macro_rules! message {
    (
        versions $min:literal $(- $max:literal)?, flexible $flexible:tt $(+)?;

        $(#[$meta:meta])*
        pub struct $name:ident $(<$lifetime:lifetime>)? { $($fields:tt)* }

        $(
            $(#[$inner_meta:meta])*
            pub struct $inner:ident $(<$inner_lifetime:lifetime>)? { $($inner_fields:tt)* }
        )*
    ) => {
        message_struct! {
            flexible $flexible;
            $(#[$meta])*
            pub struct $name $(<$lifetime>)? { $($fields)* }
        }

        $(message_struct! {
            flexible $flexible;
            $(#[$inner_meta])*
            pub struct $inner $(<$inner_lifetime>)? { $($inner_fields)* }
        })*

        message_trait! {
            [$name $(<$lifetime>)?] $($lifetime)?;
            schema_versions!($min $(- $max)?), schema_flexible!($flexible)
        }
    };
}

/// Associates a request and its response with an API.
macro_rules! request {
    ($api:ident: $request:ident $(<$lifetime:lifetime>)? => $response:ident $(<$response_lifetime:lifetime>)?) => {
        request! { @impl [$request $(<$lifetime>)?] $($lifetime)?; [$response $(<$response_lifetime>)?]
            $($response_lifetime)?; $api }

        #[allow(elided_lifetimes_in_paths)]
        const _: () = {
            use $crate::message::Message;
            let api = $crate::api_key::ApiKey::$api;
            let request = <$request as Message>::VERSIONS;
            let response = <$response as Message>::VERSIONS;
            let versions = api.versions();
            let flexible = api.flexible_from();
            assert!(versions.min == request.min && versions.max == request.max, "versions: see api_table!");
            assert!(request.min == response.min && request.max == response.max, "request and response versions differ");
            assert!(flexible == <$request as Message>::FLEXIBLE_FROM, "flexible from: see api_table!");
            assert!(flexible == <$response as Message>::FLEXIBLE_FROM, "flexible from: see api_table!");
        };
    };
    (@impl $request:tt; $response:tt $($rest:tt)*) => {
        request! { @impl $request 'a; $response $($rest)* }
    };
    (@impl $request:tt $lifetime:lifetime; $response:tt; $api:ident) => {
        request! { @impl $request $lifetime; $response 'r; $api }
    };
    (@impl [$($request:tt)*] $lifetime:lifetime; [$($response:tt)*] $response_lifetime:lifetime; $api:ident) => {
        impl<$lifetime> $crate::message::Request<$lifetime> for $($request)* {
            const KEY: $crate::api_key::ApiKey = $crate::api_key::ApiKey::$api;
            type Response<$response_lifetime> = $($response)*;
        }
    };
}

macro_rules! message_trait {
    ([$($name:tt)*]; $($rest:tt)*) => {
        message_trait! { [$($name)*] 'a; $($rest)* }
    };
    ([$($name:tt)*] $lifetime:lifetime; $versions:expr, $flexible:expr) => {
        impl<$lifetime> $crate::message::Message<$lifetime> for $($name)* {
            const VERSIONS: $crate::version::VersionRange = $versions;
            const FLEXIBLE_FROM: i16 = $flexible;
        }
    };
}

macro_rules! message_struct {
    (
        flexible $flexible:tt;
        $(#[$meta:meta])*
        pub struct $name:ident<$lifetime:lifetime> { $($fields:tt)* }
    ) => {
        message_struct! { @define flexible $flexible; [$(#[$meta])*] $name [<$lifetime>] $lifetime { $($fields)* } }
    };
    (
        flexible $flexible:tt;
        $(#[$meta:meta])*
        pub struct $name:ident { $($fields:tt)* }
    ) => {
        message_struct! { @define flexible $flexible; [$(#[$meta])*] $name [] 'a { $($fields)* } }
    };
    (
        @define flexible $flexible:tt; [$($meta:tt)*] $name:ident [$($generics:tt)*] $lifetime:lifetime {
            $($(#[$field_meta:meta])* $field:ident: $ty:ty [$($options:tt)*],)*
        }
    ) => {
        $($meta)*
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub struct $name $($generics)* {
            $($(#[$field_meta])* pub $field: $ty,)*
        }

        // Each field's schema is a constant with the field's own name.
        #[allow(non_upper_case_globals)]
        impl $($generics)* $name $($generics)* {
            /// The fields in wire order.
            pub const SCHEMA: &'static [$crate::field::FieldSchema] = &[$(Self::$field,)*];

            $(const $field: $crate::field::FieldSchema = $crate::field::FieldSchema {
                name: concat!(stringify!($name), ".", stringify!($field)),
                ty: <$ty as $crate::field::Field<'_>>::TYPE,
                versions: schema_versions!($($options)*),
                nullable: schema_nullable!($($options)*),
                default: schema_default_text!($($options)*),
                tag: schema_tag!($($options)*),
                ignorable: schema_ignorable!($($options)*),
            }.checked(<$ty as $crate::field::Field<'_>>::HAS_NULL);)*
        }

        #[allow(elided_lifetimes_in_paths)]
        const _: () = assert!(
            $crate::field::tags_are_valid($name::SCHEMA, schema_flexible!($flexible)),
            "tagged fields ascend by tag and exist in flexible versions only",
        );

        impl $($generics)* Default for $name $($generics)* {
            fn default() -> Self {
                Self { $($field: schema_default!($ty; $($options)*),)* }
            }
        }

        impl<$lifetime> $crate::field::Field<$lifetime> for $name $($generics)* {
            const TYPE: $crate::field::FieldType =
                $crate::field::FieldType::Struct { name: stringify!($name), fields: Self::SCHEMA };

            fn read(
                decoder: &mut $crate::decoder::Decoder<$lifetime>,
                version: $crate::version::MessageVersion,
            ) -> Result<Self, $crate::decoder::DecodeError> {
                let mut message = Self::default();
                $(if Self::$field.is_plain(version) {
                    message.$field = Self::$field.read(decoder, version)?;
                })*
                if !version.flexible {
                    return Ok(message);
                }

                // The compiler generates no code for a branch whose `const` condition is false. Few structs have tags.
                if const { $crate::field::has_tags(Self::SCHEMA) } {
                    decoder.tagged_fields(|tag, field| {
                        $(if Self::$field.tag_in(version) == Some(tag) {
                            message.$field = Self::$field.read(field, version)?;
                            return field.finish();
                        })*
                        let _ = (tag, field);
                        Ok(())
                    })?;
                } else {
                    decoder.skip_tagged_fields()?;
                }
                Ok(message)
            }

            fn write(
                &self,
                encoder: &mut $crate::encoder::Encoder,
                version: $crate::version::MessageVersion,
            ) -> Result<(), $crate::encoder::EncodeError> {
                let default = Self::default();
                let mut tagged = 0;
                $(if Self::$field.is_plain(version) {
                    Self::$field.write(&self.$field, encoder, version)?;
                } else if const { Self::$field.is_compared_with_default() } {
                    tagged += u32::from(Self::$field.needs_tag(self.$field == default.$field, version)?);
                })*
                if version.flexible {
                    encoder.put_uvarint(tagged);
                    $(if const { Self::$field.tag.is_some() }
                        && let Some(tag) = Self::$field.tag_in(version)
                        && self.$field != default.$field
                    {
                        encoder.put_tagged(tag, |encoder| Self::$field.write(&self.$field, encoder, version))?;
                    })*
                }
                Ok(())
            }
        }

        impl $($generics)* $crate::field::MessageStruct for $name $($generics)* {}
    };
}

macro_rules! schema_versions {
    ($min:literal + $($options:tt)*) => {
        $crate::version::VersionRange { min: $min, max: i16::MAX }
    };
    ($min:literal - $max:literal $($options:tt)*) => {
        $crate::version::VersionRange { min: $min, max: $max }
    };
    ($only:literal $($options:tt)*) => {
        $crate::version::VersionRange { min: $only, max: $only }
    };
}

macro_rules! schema_flexible {
    (none) => {
        i16::MAX
    };
    ($from:literal) => {
        $from
    };
}

macro_rules! schema_nullable {
    () => { $crate::version::VersionRange::NONE };
    (nullable $($versions:tt)*) => { schema_versions!($($versions)*) };
    ($skip:tt $($options:tt)*) => { schema_nullable!($($options)*) };
}

macro_rules! schema_tag {
    () => { None };
    (tag $tag:literal $($options:tt)*) => { Some($tag) };
    ($skip:tt $($options:tt)*) => { schema_tag!($($options)*) };
}

macro_rules! schema_ignorable {
    () => { false };
    (ignorable $($options:tt)*) => { true };
    ($skip:tt $($options:tt)*) => { schema_ignorable!($($options)*) };
}

macro_rules! schema_default_text {
    () => { "" };
    (default $value:expr $(, $($options:tt)*)?) => { stringify!($value) };
    ($skip:tt $($options:tt)*) => { schema_default_text!($($options)*) };
}

macro_rules! schema_default {
    ($ty:ty;) => { <$ty as Default>::default() };
    ($ty:ty; default $value:expr $(, $($options:tt)*)?) => { $value };
    ($ty:ty; $skip:tt $($options:tt)*) => { schema_default!($ty; $($options)*) };
}

/// Covers rarely used schema features: nullable structs, floats and non-flexible messages.
#[cfg(test)]
#[allow(unreachable_pub, reason = "the macro declares public structs")]
mod tests {
    use alloc::vec::Vec;

    use crate::array::Array;
    use crate::decoder::{DecodeErrorKind, Decoder};
    use crate::encoder::{EncodeErrorKind, Encoder};
    use crate::message::Message;

    message! {
        versions 0-2, flexible 1+;

        /// A message.
        pub struct Quotas<'a> {
            /// A nullable struct that borrows.
            cursor: Option<Cursor<'a>> [0+, nullable 0+],
            /// A nullable struct among the tagged fields.
            limit: Option<Limit> [1+, nullable 1+, tag 3, ignorable],
            /// An array of structs that borrow nothing.
            limits: Array<'a, Limit> [0-1],
            /// One version only.
            once: bool [2],
            /// An array of strings.
            names: Array<'a, &'a str> [0+],
            /// Bytes that are never null.
            token: &'a [u8] [0+],
        }

        /// A struct that borrows.
        pub struct Cursor<'a> {
            /// Text.
            topic: &'a str [0+],
        }

        /// A struct that does not.
        pub struct Limit {
            /// A floating point number.
            value: f64 [0+],
            /// An unsigned integer.
            port: u16 [0+],
        }
    }

    mod never_flexible {
        message! {
            versions 0, flexible none;

            /// A message of one version without borrowing.
            pub struct Handshake {
                /// A number.
                number: i8 [0, default 7],
            }
        }
    }

    fn encoded<'a>(message: &impl Message<'a>, version: i16) -> Vec<u8> {
        let mut encoder = Encoder::new();
        message.encode(&mut encoder, version).expect("the message is valid");
        encoder.into_segments().concat()
    }

    const LIMIT: Limit = Limit { value: 1.5, port: 9092 };

    #[test]
    fn every_kind_of_field_round_trips() {
        let limits = [LIMIT, Limit::default()];
        let full = Quotas {
            cursor: Some(Cursor { topic: "t" }),
            limit: Some(LIMIT),
            limits: (&limits).into(),
            once: false,
            names: (&["a", ""]).into(),
            token: b"xyz",
        };
        for (version, message) in [
            (0, Quotas { limit: None, ..full }),
            (1, full),
            (1, Quotas { cursor: None, ..full }),
            (2, Quotas { once: true, limits: Array::EMPTY, ..full }),
        ] {
            let bytes = encoded(&message, version);
            let mut decoder = Decoder::new(&bytes);
            assert_eq!(Message::decode(&mut decoder, version), Ok(message));
            assert_eq!(decoder.finish(), Ok(()));
        }
    }

    #[test]
    fn nullable_struct_layout() {
        let message = Quotas { cursor: Some(Cursor { topic: "t" }), limit: Some(LIMIT), ..Quotas::default() };
        // Present, "t", its tagged fields; no limits; no names; no token; one tagged field: 3, of 12 bytes, present.
        let start = [1, 2, b't', 0, 1, 1, 1, 1, 3, 12, 1];
        let bytes = encoded(&message, 1);
        assert_eq!(bytes[..start.len()], start);
        assert_eq!(bytes[start.len()..], [0x3f, 0xf8, 0, 0, 0, 0, 0, 0, 0x23, 0x84, 0]);
        assert_eq!(encoded(&Quotas::default(), 1), [0xff, 1, 1, 1, 0]);

        let error =
            Quotas::decode(&mut Decoder::new(&[2, 2, b't', 0, 1, 1, 1, 0]), 1).expect_err("2 is an invalid marker");
        assert_eq!((error.kind, error.field), (DecodeErrorKind::InvalidPresence(2), "Quotas.cursor"));
    }

    #[test]
    fn non_flexible_message() {
        use never_flexible::Handshake;
        assert_eq!(Handshake::default().number, 7);
        assert_eq!(encoded(&Handshake { number: -2 }, 0), [0xfe]);
        assert_eq!(Handshake::decode(&mut Decoder::new(&[3]), 0), Ok(Handshake { number: 3 }));
        let rejected = Handshake::default().encode(&mut Encoder::new(), 1).expect_err("there is no version 1");
        assert_eq!(rejected.kind, EncodeErrorKind::UnsupportedVersion(1));
    }
}
