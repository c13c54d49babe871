//! Replaces `schemas.rs` in a build without the feature `registry`: there are no options, and records pass unchanged.

use std::borrow::Cow;

use clap::Args;
use corelog_wire::record_batch::Record;

use crate::connect::Connect;
use crate::exit::Failure;

#[derive(Debug, Args)]
pub(crate) struct EncodeOptions {}

impl EncodeOptions {
    pub(crate) fn prepare(&mut self, _: &Connect) -> Result<(), Failure> {
        Ok(())
    }

    pub(crate) fn encode<'a>(&self, parts: [Option<&'a [u8]>; 2]) -> Result<[Option<Cow<'a, [u8]>>; 2], String> {
        Ok(parts.map(|part| part.map(Cow::Borrowed)))
    }
}

#[derive(Debug, Args)]
pub(crate) struct DecodeOptions {}

impl DecodeOptions {
    pub(crate) fn prepare(&mut self, _: &Connect) -> Result<(), Failure> {
        Ok(())
    }

    pub(crate) fn decode(&self, _: &str, _: &Record<'_>) -> Result<[Option<String>; 2], String> {
        Ok([None, None])
    }
}
