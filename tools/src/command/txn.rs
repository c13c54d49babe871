//! `corelog txn`: inspects transactions and aborts hanging ones (KIP-664).

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use corelog_client::call::Call;
use corelog_client::connection::Response;
use corelog_client::driver::Driver;
use corelog_client::groups::call_coordinator_of;
use corelog_client::limits::RETRY_BACKOFF;
use corelog_client::transactions::{self, Reply, STATES};
use corelog_wire::api::describe_producers::ProducerState;
use corelog_wire::api::find_coordinator::TRANSACTION_KEY;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use serde_json::{Value, json};

use crate::connect::{self, Connect};
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, show};
use crate::requests::{describe_brokers, request};

#[derive(Debug, Args)]
#[command(after_help = format!(
    "A transaction hangs if it is open in a partition but not at its coordinator. It then blocks read_committed\n\
     consumers and compaction. Aborting any other transaction breaks its atomicity.\n\n\
     Examples:\n  \
       corelog txn list --state ongoing\n  \
       corelog txn describe billing-1\n  \
       corelog txn describe --topic orders\n  \
       corelog txn abort --topic orders --partition 0 --start-offset 41\n\n{CLIENT_HELP}"
))]
pub(crate) struct Txn {
    #[command(subcommand)]
    command: TxnCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum TxnCommand {
    /// List transactional ids (columns: id, state, producer id, coordinator)
    List {
        /// Filter by comma-separated states: empty, ongoing, prepare-commit, complete-abort, ...
        #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = state)]
        state: Vec<String>,
    },
    /// Show a transactional id (columns: id, state, producer id, epoch, timeout, start time, partitions), or the open
    /// transactions of a topic (columns: partition, start offset, producer id, epoch, last timestamp)
    Describe {
        /// Transactional id
        #[arg(value_name = "ID", required_unless_present = "topic", conflicts_with = "topic")]
        id: Option<Arc<str>>,
        /// Show the transactions that are open in this topic
        #[arg(long, value_name = "TOPIC")]
        topic: Option<Arc<str>>,
    },
    /// Abort a hanging transaction in one partition
    Abort {
        /// The partition's topic
        #[arg(long, value_name = "TOPIC")]
        topic: Arc<str>,
        /// The partition
        #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
        partition: i32,
        /// First offset of the transaction, as shown by `corelog txn describe --topic`
        #[arg(long, value_name = "OFFSET")]
        start_offset: i64,
    },
}

/// Parses a transaction state, ignoring case, `-` and `_`.
fn state(text: &str) -> Result<String, String> {
    let found = STATES.iter().find(|state| state.eq_ignore_ascii_case(&text.replace(['-', '_'], "")));
    found.map(ToString::to_string).ok_or_else(|| format!("unknown state; expected one of {}", STATES.join(", ")))
}

impl Txn {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut admin = TxnAdmin { driver: self.connect.connect()?, timeout: self.connect.timeout(), json: self.json };
        match self.command {
            TxnCommand::List { state } => admin.list(&state),
            TxnCommand::Describe { id: Some(id), .. } => admin.describe(&id),
            TxnCommand::Describe { topic, .. } => admin.describe_topic(&topic.expect("required without an id")),
            TxnCommand::Abort { topic, partition, start_offset } => admin.abort(&topic, partition, start_offset),
        }
    }
}

struct TxnAdmin {
    driver: Driver,
    timeout: Duration,
    json: bool,
}

impl TxnAdmin {
    /// Repeats a read-only request while its error is retriable. `action` names it in the error message.
    fn query<T>(
        &mut self,
        action: &str,
        call: impl Fn() -> Call,
        read: impl Fn(&Response) -> Result<Reply<T>, DecodeError>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match request(&mut self.driver, call(), &read)? {
                Err(error) if error.is_retriable() && Instant::now() < deadline => {
                    self.driver.client_mut().0.refresh_metadata();
                    self.driver.until(RETRY_BACKOFF, |_| None::<()>);
                }
                reply => return reply.map_err(|error| Failure::new(format!("cannot {action}: {error}"))),
            }
        }
    }

    fn show(&self, value: &Value, table: &Table) -> Result<(), Failure> {
        show(|out| if self.json { out.json(value) } else { out.table(table) })
    }

    fn list(&mut self, states: &[String]) -> Result<(), Failure> {
        let mut all = Vec::new();
        for broker in describe_brokers(&mut self.driver)?.iter().map(|broker| broker.id) {
            let action = format!("list transactions on broker {broker}");
            let call = || transactions::list_transactions(broker, states.to_vec());
            let listed = self.query(&action, call, transactions::decode_list_transactions)?;
            all.extend(listed.into_iter().map(|listed| (listed, broker)));
        }
        all.sort();

        let mut table = Table::new(&["ID", "STATE", "PRODUCER", "COORDINATOR"]);
        let mut entries = Vec::new();
        for (listed, broker) in all {
            entries.push(json!({
                "transactionalId": listed.id,
                "state": listed.state,
                "producerId": listed.producer_id,
                "coordinator": broker,
            }));
            table.row([listed.id, listed.state, listed.producer_id.to_string(), broker.to_string()]);
        }
        self.show(&entries.into(), &table)
    }

    fn describe(&mut self, id: &Arc<str>) -> Result<(), Failure> {
        let reply = call_coordinator_of(
            &mut self.driver,
            (TRANSACTION_KEY, id),
            self.timeout,
            |broker| transactions::describe_transaction(broker, id.clone()),
            transactions::decode_describe_transaction,
            |reply| reply.as_ref().err().copied().unwrap_or(ErrorCode::NONE),
        );
        let reply = reply.map_err(|error| Failure::new(format!("transactional id {id}: {error}")))?;
        let transaction = match reply {
            Ok(transaction) => transaction,
            Err(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND) => {
                return Err(Failure::new(format!("transactional id {id} does not exist; see `corelog txn list`")));
            }
            Err(error) => return Err(Failure::new(format!("cannot describe transactional id {id}: {error}"))),
        };

        let partitions =
            transaction.partitions.iter().map(|(topic, index)| json!({ "topic": topic, "partition": index }));
        let value = json!({
            "transactionalId": &**id,
            "state": transaction.state,
            "producerId": transaction.producer_id,
            "producerEpoch": transaction.producer_epoch,
            "timeoutMs": transaction.timeout_ms,
            "startTimeMs": (transaction.start_time_ms >= 0).then_some(transaction.start_time_ms),
            "partitions": partitions.collect::<Value>(),
        });

        let partitions: Vec<_> =
            transaction.partitions.iter().map(|(topic, index)| format!("{topic}-{index}")).collect();
        let mut table = Table::new(&["ID", "STATE", "PRODUCER", "EPOCH", "TIMEOUT-MS", "STARTED", "PARTITIONS"]);
        table.row([
            id.to_string(),
            transaction.state,
            transaction.producer_id.to_string(),
            transaction.producer_epoch.to_string(),
            transaction.timeout_ms.to_string(),
            time(transaction.start_time_ms),
            if partitions.is_empty() { "-".to_owned() } else { partitions.join(",") },
        ]);
        self.show(&value, &table)
    }

    /// Returns the producers with an open transaction in a partition, oldest first.
    fn open_in(&mut self, topic: &Arc<str>, partition: i32) -> Result<Vec<ProducerState>, Failure> {
        let action = format!("describe the producers of partition {partition} of topic {topic}");
        let call = || transactions::describe_producers(topic.clone(), partition);
        let mut producers = self.query(&action, call, transactions::decode_describe_producers)?;
        producers.retain(|producer| producer.current_txn_start_offset >= 0);
        producers.sort_by_key(|producer| producer.current_txn_start_offset);
        Ok(producers)
    }

    fn describe_topic(&mut self, topic: &Arc<str>) -> Result<(), Failure> {
        let mut open = Vec::new();
        for partition in 0..connect::partitions(&mut self.driver, topic, false, self.timeout)? as i32 {
            open.extend(self.open_in(topic, partition)?.into_iter().map(|producer| (partition, producer)));
        }
        self.show_open(&open)
    }

    fn abort(&mut self, topic: &Arc<str>, partition: i32, start_offset: i64) -> Result<(), Failure> {
        let count = connect::partitions(&mut self.driver, topic, false, self.timeout)?;
        if partition as usize >= count {
            return Err(connect::no_such_partition(topic, partition, count));
        }

        let open = self.open_in(topic, partition)?;
        let Some(producer) = open.into_iter().find(|producer| producer.current_txn_start_offset == start_offset) else {
            return Err(Failure::new(format!(
                "no open transaction starts at offset {start_offset} of partition {partition}; see `corelog txn \
                 describe --topic {topic}`"
            )));
        };

        let call = transactions::abort_transaction(topic.clone(), partition, producer);
        request(&mut self.driver, call, transactions::decode_abort_transaction)?.map_err(|error| {
            Failure::new(format!("cannot abort the transaction of producer {}: {error}", producer.producer_id))
        })?;
        self.show_open(&[(partition, producer)])
    }

    fn show_open(&self, open: &[(i32, ProducerState)]) -> Result<(), Failure> {
        let mut table = Table::new(&["PARTITION", "START-OFFSET", "PRODUCER", "EPOCH", "LAST-WRITE"]);
        let mut entries = Vec::new();
        for (partition, producer) in open {
            entries.push(json!({
                "partition": partition,
                "startOffset": producer.current_txn_start_offset,
                "producerId": producer.producer_id,
                "producerEpoch": producer.producer_epoch,
                "lastTimestampMs": producer.last_timestamp,
            }));
            table.row([
                partition.to_string(),
                producer.current_txn_start_offset.to_string(),
                producer.producer_id.to_string(),
                producer.producer_epoch.to_string(),
                time(producer.last_timestamp),
            ]);
        }
        self.show(&entries.into(), &table)
    }
}

/// Formats Unix milliseconds in UTC, or as `-` if the time is absent or has no four-digit year.
fn time(ms: i64) -> String {
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    let Ok(ms @ ..YEAR_10000_MS) = u64::try_from(ms) else { return "-".to_owned() };
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}
