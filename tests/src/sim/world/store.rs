//! The object store: its delays and faults, and the last phases of a run with tiered storage.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use corelog_base::store::{StoreRequest, StoreRequestId, StoreResponse, StoreResult};
use corelog_base::types::METADATA_SHARD;
use corelog_metadata::{MetadataRecord, TopicImage};
use corelog_shard::node::Machine;
use corelog_shard::shard::Event;

use super::super::bucket::Bucket;
use super::super::plan::Plan;
use super::super::random::Random;
use super::super::trace::{self, Level};
use super::{SimEvent, World};

/// Time for two sweeps of every partition, and for what they find.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest time by which a response, or the effect of a failed request, is late.
const LATE_US_MAX: usize = 1_500_000;
/// The store is unreachable for one second in this many, and one more.
const OUTAGE_PERIOD_S: u64 = 7;

/// The way in which a request goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreFault {
    None,
    /// It fails without effect.
    Error,
    /// It takes effect, but fails.
    LostResponse,
    /// It fails, and takes effect afterwards.
    LateEffect,
    /// A write stores, or a read returns, a changed byte.
    Corruption,
    /// A write succeeds without effect.
    LostWrite,
}

/// The core that sent a request.
#[derive(Clone, Copy)]
struct Sender {
    node: usize,
    incarnation: u32,
    core: usize,
    id: StoreRequestId,
}

enum Pending {
    /// The sender is absent if it has had its response.
    Request(Option<Sender>, StoreRequest, StoreFault),
    Response(Sender, StoreResult),
}

/// The state of the store, which all nodes share.
pub(super) struct Store {
    bucket: Bucket,
    random: Random,
    fault_percent: u32,
    outage_at_s: u64,
    pending: BTreeMap<u64, Pending>,
    last_number: u64,
}

impl Store {
    /// Returns `None` unless the plan has tiered storage.
    pub(super) fn new(plan: &Plan) -> Option<Self> {
        let mut random = Random::for_stream(plan.seed, 0x53);
        plan.nodes[0].config.remote.is_enabled.then(|| Self {
            bucket: Bucket::default(),
            fault_percent: *random.one_of(&[2, 10, 20]),
            outage_at_s: random.below(2 * OUTAGE_PERIOD_S as usize) as u64,
            random,
            pending: BTreeMap::new(),
            last_number: 0,
        })
    }

    /// Flips `bit` in one byte. Writes and reads flip different bits, or a read could hide the corruption of a write.
    fn corrupted(&mut self, data: &Bytes, bit: u8) -> Bytes {
        let mut changed = data.to_vec();
        // Half of the changes hit the base offset of a chunk's first batch, which the batch's CRC does not cover.
        let at = if self.random.chance(50) { 7 } else { self.random.below(data.len()) };
        changed[at] ^= bit;
        changed.into()
    }

    /// Returns the result of a request, or a violation.
    fn execute(&mut self, request: StoreRequest, fault: StoreFault) -> Result<StoreResult, String> {
        Ok(match request {
            _ if fault == StoreFault::Error => Err("injected error".to_owned()),
            StoreRequest::Put { key, data, .. } => {
                let data = if fault == StoreFault::Corruption { self.corrupted(&data, 1) } else { data };
                if fault != StoreFault::LostWrite {
                    self.bucket.objects.insert(key, data);
                }
                Ok(StoreResponse::Done)
            }
            StoreRequest::Get { key, bytes_max } => match self.bucket.objects.get(&key).cloned() {
                Some(data) if data.len() > bytes_max => Err("too large".to_owned()),
                Some(data) if fault == StoreFault::Corruption => Ok(StoreResponse::Data(self.corrupted(&data, 2))),
                Some(data) => Ok(StoreResponse::Data(data)),
                None => Err("not found".to_owned()),
            },
            StoreRequest::GetRange { key, range, object_bytes } => {
                match self.execute(StoreRequest::Get { key, bytes_max: object_bytes }, fault)? {
                    Ok(StoreResponse::Data(data)) if data.len() == object_bytes => {
                        Ok(StoreResponse::Data(data.slice(range)))
                    }
                    Ok(_) => Err("too small".to_owned()),
                    Err(error) => Err(error),
                }
            }
            StoreRequest::List(directory) => {
                let mut names = self.bucket.list(&directory);
                names.sort_by_cached_key(|_| self.random.next_u64());
                Ok(StoreResponse::Names(names))
            }
            StoreRequest::Delete(path) => {
                self.bucket.delete(&path)?;
                Ok(StoreResponse::Done)
            }
        })
    }
}

impl World {
    fn store(&mut self) -> &mut Store {
        self.store.as_mut().expect("the plan has tiered storage")
    }

    fn schedule_store(&mut self, pending: Pending, is_late: bool) {
        let is_healed = self.history.is_healed;
        let store = self.store();
        let is_late = is_late || (!is_healed && store.random.chance(2));
        let us = 500 + store.random.below(if is_late { LATE_US_MAX } else { 15_000 });
        store.last_number += 1;
        let number = store.last_number;
        store.pending.insert(number, pending);
        self.schedule_in(us as u64, SimEvent::Store { number });
    }

    /// Sends a core's request on its way to the store.
    pub(super) fn send_to_store(&mut self, node: usize, core: usize, id: StoreRequestId, request: StoreRequest) {
        use StoreFault::{Corruption, Error, LateEffect, LostResponse, LostWrite};

        let sender = Sender { node, incarnation: self.nodes[node].incarnations, core, id };
        let second = self.now_us / 1_000_000;
        let is_healed = self.history.is_healed;
        let store = self.store();
        let fault = if is_healed {
            StoreFault::None
        } else if (store.outage_at_s..store.outage_at_s + 2).contains(&second) {
            Error
        } else if store.random.chance(store.fault_percent) {
            *store.random.one_of(&[Error, LostResponse, LateEffect, Corruption, LostWrite])
        } else {
            StoreFault::None
        };
        self.report.increment(&format!("store: request with fault {fault:?}"));

        if fault == LateEffect {
            self.schedule_store(Pending::Response(sender, Err("injected timeout".to_owned())), false);
            self.schedule_store(Pending::Request(None, request, StoreFault::None), true);
        } else {
            self.schedule_store(Pending::Request(Some(sender), request, fault), false);
        }
    }

    pub(super) fn handle_store_event(&mut self, number: u64) {
        match self.store().pending.remove(&number).expect("one event per entry") {
            Pending::Request(sender, request, fault) => {
                trace::record_at(Level::Replicas, self.now_us, || match &request {
                    StoreRequest::Put { key, .. } => format!("store: Put({key:?}), {fault:?}"),
                    request => format!("store: {request:?}, {fault:?}"),
                });
                let result = match self.store().execute(request, fault) {
                    Ok(_) if fault == StoreFault::LostResponse => Err("injected loss of the response".to_owned()),
                    Ok(result) => result,
                    Err(violation) => return self.history.fail(violation),
                };
                if let Some(sender) = sender {
                    self.schedule_store(Pending::Response(sender, result), false);
                }
            }
            Pending::Response(Sender { node, incarnation, core, id }, result) => {
                if self.process(node, incarnation).is_some() {
                    self.deliver(node, core, Event::Stored { id, result: Box::new(result) });
                }
            }
        }
    }

    /// Checks the metadata and the logs of a core against the store.
    pub(super) fn inspect_tiering(&mut self, node: usize, core: usize) {
        let (Some(store), Some(process)) = (&mut self.store, &self.nodes[node].process) else { return };
        let Some(shard) = process.cores[core].machine.as_shard() else { return };
        match store.bucket.observe(shard.metadata().image()) {
            Ok(0) => {}
            Ok(segments) => self.report.count("store: segments recorded", segments),
            Err(violation) => return self.history.fail(violation),
        }
        for log in shard.logs().iter() {
            match store.bucket.check_log(log) {
                Ok(false) => {}
                Ok(true) => self.report.increment("store: polls of a replica that has just started from it"),
                Err(it) => self.history.fail(format!("{}-{} on node {node}: {it}", log.topic(), log.index())),
            }
        }
    }

    /// Requires that the store comes to equal the metadata, also after a topic is deleted and another leaves tiered storage.
    pub(super) fn check_store(&mut self) {
        if self.store.is_none() {
            return;
        }
        self.run_while_pending(SWEEP_TIMEOUT, "the clients left", |world| world.store().bucket.pending_work());

        let image = self.store().bucket.image.clone();
        let mut records = Vec::new();
        if let Some(topic) = image.topic_by_name("short") {
            self.history.begin_delete("short");
            records.push(MetadataRecord::RemoveTopic { topic_id: topic.id() });
        }
        let untiered = image.topic_by_name("trimmed").map(|topic| TopicImage::id(topic));
        if let Some(topic_id) = untiered {
            self.history.begin_delete_records("trimmed", 0, i64::MAX);
            records.push(MetadataRecord::TopicConfig { topic_id, key: "remote.storage.enable".into(), value: None });
        }
        // After a violation, the nodes have not settled.
        if records.is_empty() || self.history.violation().is_some() {
            return;
        }

        let Some(process) = self.nodes[0].process.as_mut() else { return };
        let core = usize::from(METADATA_SHARD.0);
        let Machine::Shard(shard) = &mut process.cores[core].machine else { panic!("node 0 is a broker") };
        shard.propose(&records).expect("the node is idle");
        self.wake(0, core, self.now_us);

        self.run_while_pending(SWEEP_TIMEOUT, "a topic was deleted", |world| {
            let bucket = &world.store().bucket;
            let is_tiered = bucket.image.remote_logs().keys().any(|(topic_id, _)| Some(*topic_id) == untiered);
            bucket.pending_work().or(is_tiered.then(|| "a topic is still tiered".to_owned()))
        });
    }
}
