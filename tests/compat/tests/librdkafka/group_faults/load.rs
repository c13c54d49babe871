//! Background idempotent producer that records acknowledged offsets.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rdkafka::client::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};

/// Approximate interval between records.
const PAUSE: Duration = Duration::from_millis(2);

pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<(i32, i64)>>,
}

#[derive(Default)]
struct Acknowledged(Mutex<Vec<(i32, i64)>>);

impl ClientContext for Acknowledged {}

impl ProducerContext for Acknowledged {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let message = result.as_ref().unwrap_or_else(|(error, _)| panic!("delivery failed: {error}"));
        self.0.lock().expect("not poisoned").push((message.partition(), message.offset()));
    }
}

impl Load {
    /// Starts producing to all partitions of `topic`.
    pub(crate) fn start(bootstrap: &str, topic: &str) -> Self {
        let producer: BaseProducer<Acknowledged> = ClientConfig::new()
            .set("bootstrap.servers", bootstrap)
            .set("enable.idempotence", "true")
            .set("message.timeout.ms", "60000")
            .set("linger.ms", "5")
            // A new partition for each batch.
            .set("sticky.partitioning.linger.ms", "5")
            .set("reconnect.backoff.ms", "20")
            .set("reconnect.backoff.max.ms", "200")
            .create_with_context(Acknowledged::default())
            .expect("valid config");
        let stop = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&stop);
        let topic = topic.to_owned();
        let thread = thread::spawn(move || {
            while !stop_flag.load(Ordering::Relaxed) {
                let record: BaseRecord<'_, (), [u8]> = BaseRecord::to(&topic).payload(b"something to consume");
                producer.send(record).map_err(|(error, _)| error).expect("enqueue record");
                producer.poll(PAUSE);
            }
            producer.flush(Duration::from_secs(60)).expect("flush");
            std::mem::take(&mut *producer.context().0.lock().expect("not poisoned"))
        });
        Self { stop, thread }
    }

    /// Stops the producer and returns the acknowledged (partition, offset) pairs.
    pub(crate) fn finish(self) -> Vec<(i32, i64)> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("producer thread")
    }
}
