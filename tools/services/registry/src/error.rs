//! The errors of the REST API.

use std::fmt::Display;

/// Limit on a message, which may quote the request.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// An `error_code` of Confluent's API. Its first three digits are the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    BadRequest = 400,
    UnknownPath = 404,
    MethodNotAllowed = 405,
    UnsupportedMediaType = 415,
    Forbidden = 40301,
    SubjectNotFound = 40401,
    VersionNotFound = 40402,
    SchemaNotFound = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    ConfigNotFound = 40408,
    ModeNotFound = 40409,
    Incompatible = 40901,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidConfig = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    ReferenceExists = 42206,
    InvalidSubject = 42208,
    TooLarge = 42209,
    Store = 50001,
    /// Clients retry status 503, but not the 500 with which Confluent reports a timeout.
    Unavailable = 50301,
}

impl Code {
    pub(crate) fn with(self, message: impl Display) -> Error {
        let mut message = message.to_string();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Error { code: self, message }
    }

    pub(crate) fn status(self) -> u16 {
        let code = self as u16;
        if code < 1000 { code } else { code / 100 }
    }
}

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) code: Code,
    pub(crate) message: String,
}

impl From<corelog_schema::Error> for Error {
    fn from(error: corelog_schema::Error) -> Self {
        Code::InvalidSchema.with(format_args!("Invalid schema: {error}"))
    }
}

pub(crate) type Result<T> = std::result::Result<T, Error>;
