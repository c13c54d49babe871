//! A member of a share group that accepts every record. librdkafka's Rust binding has no share consumer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::mpsc::TryRecvError;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corelog_client::driver::random_id;
use corelog_client::share::{Acknowledgement, Acquired, ShareConfig, ShareConsumer, ShareEvent};
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use corelog_wire::api::share_fetch::ACCEPT;

use crate::cluster_faults::PARTITIONS;
use crate::cluster_faults::load::Load;

pub(super) const GROUP: &str = "queue";

#[derive(Default)]
struct State {
    /// The partition and offset of each record that was delivered.
    delivered: BTreeSet<(i32, i64)>,
    /// The time at which the acknowledgement of a record was first confirmed.
    accepted: BTreeMap<(i32, i64), Duration>,
    violations: Vec<String>,
}

impl State {
    fn handle_acquired(&mut self, acquired: &Acquired) {
        let visited = acquired.records(|record| {
            let position = (acquired.source.partition, record.offset);
            // A paused leader may respond to an earlier fetch after its successor has finished the record.
            if self.accepted.get(&position).is_some_and(|at| *at < acquired.requested_at) {
                self.violations.push(format!("{position:?} was delivered after it had been accepted"));
            }
            self.delivered.insert(position);
            ControlFlow::<()>::Continue(())
        });
        assert!(visited.is_ok(), "{visited:?}");
    }
}

/// The observations of the member. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Queue(Arc<Mutex<State>>);

impl Queue {
    pub(super) fn run(&self, bootstrap: &str, topic: &str) -> Load {
        let mut driver = ClusterClient::new(bootstrap).0;
        let mut consumer = ShareConsumer::new(ShareConfig::new(GROUP, topic, random_id()));
        let state = self.0.clone();

        Load::spawn(move |stop| {
            while stop.try_recv() == Err(TryRecvError::Empty) {
                let (client, now) = driver.client_mut();
                while let Some(event) = consumer.take_event(now, client) {
                    handle_event(&mut state.lock().unwrap(), &mut consumer, now, event);
                }
                consumer.send(now, client);
                driver.poll(Duration::from_millis(50));
            }
        })
    }

    /// Waits until the broker has confirmed further acknowledgements in every partition.
    pub(super) fn wait_for_progress(&self) {
        let last_accepted = |partition| {
            let state = self.0.lock().unwrap();
            state.accepted.range((partition, 0)..(partition + 1, 0)).next_back().map(|(position, _)| *position)
        };
        let before: Vec<_> = (0..PARTITIONS).map(last_accepted).collect();
        wait_until("the share group advances", || (0..).zip(&before).all(|(at, last)| last_accepted(at) > *last));
    }

    /// Checks that all `count` records of the topic get delivered, and none again after its acknowledgement was confirmed.
    pub(super) fn check(&self, count: usize) {
        wait_until("the share group has received every record", || self.0.lock().unwrap().delivered.len() == count);
        let violations = &self.0.lock().unwrap().violations;
        assert!(violations.is_empty(), "{violations:#?}");
    }
}

fn handle_event(state: &mut State, consumer: &mut ShareConsumer, now: Duration, event: ShareEvent) {
    match event {
        ShareEvent::Acquired(acquired) => {
            state.handle_acquired(&acquired);
            for range in &acquired.ranges {
                let all = Acknowledgement { first: range.first_offset, last: range.last_offset, kind: ACCEPT };
                consumer.acknowledge(acquired.source, all);
            }
        }
        ShareEvent::Acknowledged(source, ranges, error) if error.is_none() => {
            for offset in ranges.iter().flat_map(|range| range.first..=range.last) {
                state.accepted.entry((source.partition, offset)).or_insert(now);
            }
        }
        // These records may be delivered again.
        ShareEvent::Acknowledged(..) => {}
        ShareEvent::Failed(error) => state.violations.push(error.to_string()),
    }
}
