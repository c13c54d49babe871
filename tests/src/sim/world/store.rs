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
use super::super::objects::describe;
use super::super::plan::Plan;
use super::super::random::Random;
use super::super::trace::{self, Level};
use super::{SimEvent, World};

/// Time for two sweeps of every partition, and for what they find.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for a cluster to start, and to sweep twice.
const FENCED_PERIOD: Duration = Duration::from_secs(15);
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
    fn execute(&mut self, mut request: StoreRequest, fault: StoreFault) -> Result<StoreResult, String> {
        match request {
            _ if fault == StoreFault::Error => return Ok(Err("injected error".to_owned())),
            StoreRequest::InStore { identity, request } if self.bucket.objects.0.contains_key(&identity) => {
                return self.execute(*request, fault);
            }
            StoreRequest::Put { .. } if fault == StoreFault::LostWrite => return Ok(Ok(StoreResponse::Done)),
            StoreRequest::Put { ref mut data, .. } if fault == StoreFault::Corruption => {
                *data = self.corrupted(data, 1)
            }
            StoreRequest::Delete(ref path) => self.bucket.check_deletion(path)?,
            _ => {}
        }

        let mut result = self.bucket.objects.execute(request);
        match &mut result {
            Ok(StoreResponse::Data(data)) if fault == StoreFault::Corruption => *data = self.corrupted(data, 2),
            Ok(StoreResponse::Names(names)) => names.sort_by_cached_key(|_| self.random.next_u64()),
            Ok(_) | Err(_) => {}
        }
        Ok(result)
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
            // Most chunks are first downloaded by the final readers.
            let is_chunk = request.is_read() && request.key().ends_with(".log");
            if is_chunk && store.random.chance(3) { Corruption } else { StoreFault::None }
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
                trace::record_at(Level::Replicas, self.now_us, || format!("store: {}, {fault:?}", describe(&request)));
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
        if store.bucket.is_rewound() {
            return;
        }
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

    /// Notes that the metadata has gone back in time, and may lack uploads.
    pub(super) fn rewind_store(&mut self) {
        if let Some(store) = &mut self.store {
            self.report.count("store: segments protected from a forced quorum", store.bucket.rewind());
        }
    }

    /// Gives a cluster whose metadata is older than its store the time to delete objects. Returns whether it is one.
    ///
    /// Its partitions may be fenced, and so cannot pass the liveness checks. The scenario `copies` covers their takeover.
    pub(super) fn run_with_newer_store(&mut self) -> bool {
        let is_rewound = self.store.as_ref().is_some_and(|store| store.bucket.is_rewound());
        if is_rewound {
            self.run_until(self.now_us + FENCED_PERIOD.as_micros() as u64, |_| false);
        }
        is_rewound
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
