//! Streaming Fetch response parser that reads batch headers and can skip the records.

use corelog_client::wire::error_code::ErrorCode;
use corelog_client::wire::record_batch::{BatchSpan, HEADER_LEN};

use crate::{Error, Result};

/// Fetch version used (Kafka 2.3+): the last with fixed-width lengths.
pub const FETCH_VERSION: i16 = 11;

const RESPONSE_BYTES_MAX: u32 = 1 << 30;

/// Length, correlation id, throttle time, error, session, number of topics.
const RESPONSE_HEADER_LEN: usize = 4 + 4 + 4 + 2 + 4 + 4;
/// Index, error, high watermark, last stable offset, log start offset, number of aborted transactions.
const PARTITION_HEADER_LEN: usize = 4 + 2 + 8 + 8 + 8 + 4;
/// Preferred read replica, length of the records.
const RECORDS_HEADER_LEN: usize = 4 + 4;
/// Producer id and first offset of an aborted transaction.
const ABORTED_TRANSACTION_LEN: usize = 8 + 8;

/// Parsed element of a response.
#[derive(Clone, Copy, Debug)]
pub enum Parsed<'a> {
    /// Start of a partition's data.
    Partition(i32, ErrorCode),
    /// Batch of the current partition: only the header, unless the whole batch was requested.
    Batch(BatchSpan, &'a [u8]),
}

/// Result of [`FetchParser::step`].
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// At least this many input bytes are required.
    Needs(usize),
    /// The parser has advanced.
    Parsed {
        /// `None` for a part of the response that is of no interest to the consumer.
        item: Option<Parsed<'a>>,
        /// Bytes parsed.
        consumed: usize,
        /// Bytes to discard after those; they need not have arrived yet.
        skip: usize,
    },
}

#[derive(Clone, Copy, Debug)]
enum State {
    Header,
    Topic,
    Partition,
    RecordsLength,
    Batch,
}

/// Parser state.
#[derive(Clone, Copy, Debug)]
pub struct FetchParser {
    state: State,
    topics: u32,
    partitions: u32,
    /// Record bytes remaining in the current partition.
    records: usize,
}

impl Default for FetchParser {
    fn default() -> Self {
        Self { state: State::Header, topics: 0, partitions: 0, records: 0 }
    }
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(*bytes[at..].first_chunk().expect("length was checked"))
}

impl FetchParser {
    /// Parses the next element from `bytes`, which start where the last step ended. With `is_whole`, a batch includes
    /// its records.
    ///
    /// # Errors
    /// If the response is malformed or has a top-level error code.
    pub fn step<'a>(&mut self, bytes: &'a [u8], is_whole: bool) -> Result<Step<'a>> {
        let needs = match self.state {
            State::Header => RESPONSE_HEADER_LEN,
            State::Topic => 2,
            State::Partition => PARTITION_HEADER_LEN,
            State::RecordsLength => RECORDS_HEADER_LEN,
            State::Batch => HEADER_LEN.min(self.records),
        };
        if bytes.len() < needs {
            return Ok(Step::Needs(needs));
        }

        let error = |at: usize| ErrorCode(i16::from_be_bytes([bytes[at], bytes[at + 1]]));
        match self.state {
            State::Header => {
                if read_u32(bytes, 0) > RESPONSE_BYTES_MAX {
                    return Err(Error::Protocol("Fetch response is too large".to_owned()));
                }
                if !error(12).is_none() {
                    return Err(Error::Rejected { request: "Fetch".to_owned(), code: error(12) });
                }
                self.topics = read_u32(bytes, RESPONSE_HEADER_LEN - 4);
                Ok(self.next(RESPONSE_HEADER_LEN, 0))
            }
            State::Topic => {
                let name_len = usize::from(u16::from_be_bytes([bytes[0], bytes[1]]));
                if bytes.len() < 2 + name_len + 4 {
                    return Ok(Step::Needs(2 + name_len + 4));
                }
                self.topics -= 1;
                self.partitions = read_u32(bytes, 2 + name_len);
                Ok(self.next(2 + name_len + 4, 0))
            }
            State::Partition => {
                self.partitions -= 1;
                let aborted = read_u32(bytes, PARTITION_HEADER_LEN - 4) as i32;
                self.state = State::RecordsLength;
                let item = Parsed::Partition(read_u32(bytes, 0) as i32, error(4));
                Ok(Step::Parsed {
                    item: Some(item),
                    consumed: PARTITION_HEADER_LEN,
                    skip: aborted.max(0) as usize * ABORTED_TRANSACTION_LEN,
                })
            }
            State::RecordsLength => {
                self.records = (read_u32(bytes, 4) as i32).max(0) as usize;
                Ok(self.next(RECORDS_HEADER_LEN, 0))
            }
            State::Batch => self.batch(bytes, is_whole),
        }
    }

    fn batch<'a>(&mut self, bytes: &'a [u8], is_whole: bool) -> Result<Step<'a>> {
        if self.records < HEADER_LEN {
            return Ok(self.skip_truncated_batch());
        }
        let span = BatchSpan::read(bytes).map_err(|error| Error::Protocol(format!("invalid batch: {error}")))?;
        if span.size > self.records {
            return Ok(self.skip_truncated_batch());
        }

        let len = if is_whole { span.size } else { HEADER_LEN };
        if bytes.len() < len {
            return Ok(Step::Needs(len));
        }

        self.records -= span.size;
        self.find_next();
        Ok(Step::Parsed { item: Some(Parsed::Batch(span, &bytes[..len])), consumed: len, skip: span.size - len })
    }

    /// The broker may cut off a partition's last batch at the fetch size limit.
    fn skip_truncated_batch(&mut self) -> Step<'static> {
        let rest = std::mem::take(&mut self.records);
        self.next(0, rest)
    }

    fn next(&mut self, consumed: usize, skip: usize) -> Step<'static> {
        self.find_next();
        Step::Parsed { item: None, consumed, skip }
    }

    /// Selects the next state from the remaining counts.
    fn find_next(&mut self) {
        self.state = match (self.records, self.partitions, self.topics) {
            (1.., ..) => State::Batch,
            (0, 1.., _) => State::Partition,
            (0, 0, 1..) => State::Topic,
            (0, 0, 0) => State::Header,
        };
    }

    /// Whether the parser is between responses.
    pub fn is_at_start(&self) -> bool {
        matches!(self.state, State::Header)
    }
}

#[cfg(test)]
mod tests {
    use corelog_client::wire::api::fetch::{AbortedTransaction, FetchResponse, FetchableTopicResponse, PartitionData};
    use corelog_client::wire::api_key::ApiKey;
    use corelog_client::wire::frame::encode_response;
    use corelog_client::wire::primitives::Records;
    use corelog_client::wire::record_batch::{BatchBuilder, NewRecord};

    use super::*;

    fn batch(base_offset: i64, records: usize) -> Vec<u8> {
        let mut batch = BatchBuilder::new().base_offset(base_offset);
        (0..records).for_each(|_| batch.append(&NewRecord { value: Some(&[1; 100]), ..Default::default() }));
        batch.build()
    }

    /// Two topics, an error, aborted transactions, an empty partition, and a batch that is cut off.
    fn response() -> Vec<u8> {
        let aborted = [AbortedTransaction { producer_id: 1, first_offset: 2 }; 3];
        let one = [batch(10, 3), batch(13, 1)].concat();
        let two = [batch(7, 2), batch(9, 5)].concat();
        let cut = &two[..two.len() - 1];
        let first = [
            PartitionData {
                partition_index: 4,
                records: Some(Records::Slice(&one)),
                aborted_transactions: Some((&aborted).into()),
                ..Default::default()
            },
            PartitionData { partition_index: 5, error_code: ErrorCode::NOT_LEADER_OR_FOLLOWER, ..Default::default() },
        ];
        let second = [
            PartitionData { partition_index: 0, records: Some(Records::Slice(cut)), ..Default::default() },
            PartitionData { partition_index: 1, records: Some(Records::Slice(&[])), ..Default::default() },
        ];
        let topics = [
            FetchableTopicResponse { topic: "one", partitions: (&first).into(), ..Default::default() },
            FetchableTopicResponse { topic: "none", ..Default::default() },
            FetchableTopicResponse { topic: "two", partitions: (&second).into(), ..Default::default() },
        ];
        let response = FetchResponse { responses: (&topics).into(), ..Default::default() };
        encode_response(5, ApiKey::Fetch, FETCH_VERSION, &response).unwrap().concat()
    }

    /// Parses `bytes` in chunks of `piece` bytes and describes the items.
    fn item(bytes: &[u8], piece: usize, is_whole: bool) -> Vec<String> {
        let mut parser = FetchParser::default();
        let mut seen = Vec::new();
        let mut at = 0;
        let mut available = 0;
        loop {
            available = available.max(at);
            match parser.step(&bytes[at..available], is_whole).unwrap() {
                Step::Needs(count) => {
                    assert!(count > available - at);
                    if available == bytes.len() {
                        assert!(at == available && parser.is_at_start());
                        return seen;
                    }
                    available = (available + piece).min(bytes.len());
                }
                Step::Parsed { item, consumed, skip } => {
                    at += consumed + skip;
                    match item {
                        Some(Parsed::Partition(index, error)) => seen.push(format!("partition {index} {}", error.0)),
                        Some(Parsed::Batch(span, bytes)) => {
                            assert_eq!(bytes.len(), if is_whole { span.size } else { HEADER_LEN });
                            seen.push(format!("{} records from {}", span.record_count, span.base_offset));
                        }
                        None => {}
                    }
                }
            }
        }
    }

    #[test]
    fn parses_response_in_any_chunk_size() {
        let response = response();
        let wanted = [
            "partition 4 0",
            "3 records from 10",
            "1 records from 13",
            "partition 5 6",
            "partition 0 0",
            "2 records from 7",
            "partition 1 0",
        ];
        for piece in [1, 2, 60, 61, 100, 1 << 20] {
            assert_eq!(item(&response, piece, false), wanted, "{piece}");
            assert_eq!(item(&response, piece, true), wanted, "{piece}");
        }
        assert_eq!(item(&[&response[..], &response[..]].concat(), 77, false), [wanted, wanted].concat());
    }
}
