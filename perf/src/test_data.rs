//! Synthetic results for tests.

use crate::histogram::encode;
use crate::outcome::{Cost, Interval, Latency, Machine, Outcome, Traffic};

/// Builds a 20-second run whose latencies and costs scale with `slowness`.
pub(crate) fn outcome(name: &str, slowness: f64) -> Outcome {
    let mut all = crate::load::interval_stats::histogram();
    let mut timeline = Vec::new();
    let mut rng = fastrand::Rng::with_seed(1);
    for second in 1..=20_u32 {
        let mut interval = all.clone();
        interval.reset();
        for _ in 0..4_000 {
            let uniform = rng.f64();
            let ms = slowness * 0.2 / (1.0 - uniform).powf(0.25 + 0.1 * slowness.ln().max(0.0));
            interval.saturating_record((ms * 1e6) as u64);
        }

        let records = (600_000.0 / slowness.sqrt()) as u64 + rng.u64(..1 << 16);
        let metrics = [0.5, 0.99, 0.999, 1.0].map(|quantile| interval.value_at_quantile(quantile));
        timeline.push(Interval {
            until: f64::from(second),
            records_in: records,
            records_out: records - 1_000,
            latencies: [("ack".to_owned(), metrics)].into(),
            ..Interval::default()
        });
        all.add(&interval).expect("both have the same bounds");
    }

    let input = timeline.iter().map(|interval| interval.records_in).sum::<u64>();
    let output = timeline.iter().map(|interval| interval.records_out).sum::<u64>();
    let gigabytes = input as f64 * 200.0 / 1e9;
    Outcome {
        name: name.to_owned(),
        workload: "produce".to_owned(),
        broker: "Corelog 0.1.0".to_owned(),
        io_backend: "io_uring".to_owned(),
        durability: "on stable storage".to_owned(),
        started_ms: 1_798_761_599_999,
        machine: Machine {
            processor: "AMD EPYC 7B13".to_owned(),
            cores: 2,
            memory: 8_330_000_000,
            kernel: "6.1.0-30".to_owned(),
        },
        options: [("record-size", "200"), ("linger-ms", "0")].map(|(key, value)| (key.into(), value.into())).into(),
        interrupted: None,
        seconds: 20.0,
        input: Traffic { records: input, bytes: input * 200 },
        output: Traffic { records: output, bytes: output * 200 },
        latencies: vec![Latency { name: "ack".to_owned(), histogram: encode(&all) }],
        timeline,
        cost: Some(Cost {
            // Rounded to kernel clock ticks.
            cpu_process: (65.0 * slowness * gigabytes).round() / 100.0,
            cpu_machine: (80.0 * slowness * gigabytes).round() / 100.0,
            resident_peak: (590e6 * slowness) as u64,
            resident: (540e6 * slowness) as u64,
            context_switches: 40_000,
            io_calls: Some(80_000),
        }),
        metrics: [("restart s".to_owned(), 0.1 * slowness)].into(),
        ..Outcome::default()
    }
}
