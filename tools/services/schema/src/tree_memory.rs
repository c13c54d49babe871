//! The limit on the memory in which records are converted.
//!
//! A record is converted through a tree of its values, which can take a hundred times its size. The conversion may run inside
//! a broker, on many threads, so each tree is limited, and the process has only one large tree at a time.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::{Error, Result};

/// The estimated size of an object or message. The smallest node of a `BTreeMap` has room for eleven members.
const OBJECT_BYTES: usize = 768;
/// The estimated size of any other value, without the contents of strings.
const VALUE_BYTES: usize = 96;
const SMALL_TREE_BYTES_MAX: usize = 1 << 20;
const TREE_BYTES_MAX: usize = 128 << 20;

static LARGE_TREE: Mutex<()> = Mutex::new(());

/// The memory of one tree, which it must outlive. A thread must not have two at once.
///
/// Its methods may wait for another conversion, and fail with [`Error::TooComplex`] at the limit.
#[derive(Default)]
pub(crate) struct TreeMemory {
    bytes: usize,
    turn: Option<MutexGuard<'static, ()>>,
}

impl TreeMemory {
    /// Reserves the tree of a JSON text, which need not be valid.
    pub(crate) fn for_json(text: &[u8]) -> Result<Self> {
        let mut memory = Self::default();
        let mut is_in_string = false;
        let mut bytes = text.iter();

        while let Some(byte) = bytes.next() {
            match (is_in_string, byte) {
                (_, b'"') => is_in_string = !is_in_string,
                (true, b'\\') => _ = bytes.next(),
                (false, b'{') => memory.reserve_objects(1)?,
                (false, b'[' | b',') => memory.reserve_values(1)?,
                _ => {}
            }
        }
        Ok(memory)
    }

    pub(crate) fn reserve_objects(&mut self, count: usize) -> Result<()> {
        self.reserve(count * OBJECT_BYTES)
    }

    pub(crate) fn reserve_values(&mut self, count: usize) -> Result<()> {
        self.reserve(count * VALUE_BYTES)
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes > TREE_BYTES_MAX {
            return Err(Error::TooComplex);
        }
        if self.bytes > SMALL_TREE_BYTES_MAX && self.turn.is_none() {
            self.turn = Some(LARGE_TREE.lock().unwrap_or_else(PoisonError::into_inner));
        }
        Ok(())
    }
}
