//! Runs a broker under a mixed load at a fixed rate, and says whether it stays as it is.
//!
//! The broker gets little memory and small segments, so that every bound is reached within minutes. Over the second half of
//! the time its figures must be flat (`trend` says what that is, `samples` how much is allowed), and no record that was
//! acknowledged may be missed by any reader. The exit status is 0 only then.

use std::io::Write;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use corelog_tests::harness::broker::{ANY_PORT, Broker, Options, figures, new_folder};
use corelog_wire::compression::Compression;
use run_control::Course;
use samples::{FIGURES, Figure, Place, Sample};
use topic::{Progress, Topic, connect, create};
use trend::Trend;

mod churn;
mod reader;
mod run_control;
mod samples;
mod topic;
mod trend;
mod writer;

/// How long anything may take that is asked for. It is long because the machine may be busy with something else; a broker
/// that hangs is found out all the same.
const ANSWER_MAX: Duration = Duration::from_secs(300);

/// The time between two looks.
const LOOK_PAUSE: Duration = Duration::from_secs(5);

/// A topic that nobody writes.
const QUIET_TOPIC: &str = "quiet";

/// Members of the group that are there at a time, or nearly so.
const MEMBERS: u64 = 3;

/// What was counted while the load went on.
#[derive(Default)]
struct Counts {
    records: u64,
    overtaken: u64,
    topics: u64,
    connections: u64,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let minutes = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => Some(30),
        ["--minutes", minutes] => minutes.parse().ok().filter(|minutes| *minutes > 0),
        _ => None,
    };
    let Some(minutes) = minutes else {
        let _ = writeln!(std::io::stderr(), "usage: soak [--minutes N]");
        return ExitCode::from(2);
    };
    match soak(Duration::from_secs(60 * minutes)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(failure) => {
            println!("FAILED: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Says whether everything stayed flat.
fn soak(length: Duration) -> Result<bool, String> {
    let options = Options::new()
        .cores(2)
        .argument("--memory")
        .argument("128M")
        .metrics()
        .set("log.retention.check.interval.ms", "5000")
        .set("log.cleaner.backoff.ms", "5000")
        .set("producer.id.expiration.ms", "60000")
        .set("group.initial.rebalance.delay.ms", "200")
        .set("offsets.topic.num.partitions", "4")
        .set("offsets.topic.segment.bytes", "1048576")
        .set("offsets.retention.minutes", "1");
    let mut broker = options.try_start(new_folder(), ANY_PORT).map_err(|refusal| format!("no start: {refusal:?}"))?;
    let topics = topics();
    let mut driver = connect(&broker.bootstrap(), |_| {})?;
    for topic in &topics {
        create(&mut driver, topic.name, topic.partitions, topic.configs)?;
    }
    create(&mut driver, QUIET_TOPIC, 1, &[])?;
    drop(driver);

    let course = Course::new(length);
    let counts = Mutex::new(Counts::default());
    let samples = load(&course, &broker, &topics, &counts);
    if let Some(failure) = course.into_failure() {
        let figures = figures(broker.metrics()).unwrap_or_else(|error| format!("none: {error}"));
        return Err(format!("{failure}\nthe broker's figures:\n{figures}\nits stderr:\n{}", broker.stderr()));
    }
    let status = broker.stop();
    if !status.success() {
        return Err(format!("the broker stops with {status}:\n{}", broker.stderr()));
    }
    let Counts { records, overtaken, topics, connections } =
        counts.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!(
        "{records} records read at the tail and none lost (retention overtook a reader {overtaken} times); {topics} \
         topics with a group each and {connections} connections came and went"
    );
    Ok(report(&samples))
}

fn topics() -> [Topic; 4] {
    use Compression::{Gzip, Lz4, None, Snappy, Zstd};
    let by_size = &[("segment.bytes", "1048576"), ("retention.bytes", "12582912")];
    let by_time = &[("segment.bytes", "1048576"), ("retention.ms", "60000"), ("segment.ms", "15000")];
    let compacted = &[
        ("segment.bytes", "1048576"),
        ("segment.ms", "15000"),
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0.3"),
    ];
    [
        Topic::new("plain", by_size, &[(false, None)], 0),
        Topic::new("idempotent", by_size, &[(true, None), (true, Lz4)], 0),
        Topic::new("compressed", by_time, &[(true, Zstd), (true, Gzip), (true, Snappy), (true, Lz4)], 0),
        Topic::new("compacted", compacted, &[(true, None), (true, Zstd)], 2_000),
    ]
}

/// Everybody at work until the course is over and all is read; with a look at the broker every now and then.
fn load(course: &Course, broker: &Broker, topics: &[Topic; 4], counts: &Mutex<Counts>) -> Vec<(f64, Sample)> {
    let (address, bootstrap) = (broker.address(), broker.bootstrap());
    let bootstrap = bootstrap.as_str();
    let [plain, idempotent, compressed, compacted] = topics;
    let group = &Mutex::new(Progress::from_first(idempotent, true));
    let count = |add: &dyn Fn(&mut Counts)| add(&mut counts.lock().unwrap_or_else(PoisonError::into_inner));
    let count = &count;
    thread::scope(|scope| {
        for topic in topics {
            work(scope, course, move || writer::write(course, bootstrap, topic));
        }
        for topic in [plain, idempotent, compressed] {
            work(scope, course, move || {
                let progress = reader::follow(course, bootstrap, topic)?;
                count(&|counts| {
                    counts.records += progress.records;
                    counts.overtaken += progress.overtaken;
                });
                Ok(())
            });
        }
        work(scope, course, move || reader::read_again(course, bootstrap, &[plain, compressed, compacted]));
        for member in 0..MEMBERS {
            work(scope, course, move || reader::take_part(course, bootstrap, idempotent, group, member));
        }
        work(scope, course, move || {
            let passed = churn::pass_topics(course, bootstrap)?;
            count(&|counts| counts.topics = passed);
            Ok(())
        });
        work(scope, course, move || {
            let passed = churn::pass_connections(course, address, QUIET_TOPIC)?;
            count(&|counts| counts.connections = passed);
            Ok(())
        });
        look(course, &Place::of(broker))
    })
}

/// Has somebody work on a thread of his own; a failure ends the course for all.
fn work<'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    course: &'scope Course,
    job: impl FnOnce() -> Result<(), String> + Send + 'scope,
) {
    scope.spawn(move || {
        if let Err(failure) = job() {
            course.fail(failure);
        }
    });
}

/// Looks at the broker until the course is over, and tells about it every minute.
fn look(course: &Course, place: &Place) -> Vec<(f64, Sample)> {
    let mut samples = Vec::new();
    println!("minute{}", FIGURES.iter().map(|figure| format!("{:>14}", figure.name)).collect::<String>());
    let mut told = 0;
    while course.pause(LOOK_PAUSE) {
        let sample = match place.look() {
            Ok(sample) => sample,
            Err(error) => {
                course.fail(format!("the broker cannot be looked at: {error}"));
                break;
            }
        };
        let elapsed = course.elapsed().as_secs_f64();
        samples.push((elapsed, sample));
        if elapsed as u64 / 60 > told {
            told = elapsed as u64 / 60;
            println!("{told:>6}{}", sample.iter().map(|value| format!("{value:>14.1}")).collect::<String>());
        }
    }
    samples
}

/// Says of every figure what became of it in the second half, and whether all are flat.
fn report(samples: &[(f64, Sample)]) -> bool {
    let second_half = &samples[samples.len() / 2..];
    let mut is_flat = true;
    for (index, Figure { name, allowed }) in FIGURES.iter().enumerate() {
        let points: Vec<_> = second_half.iter().map(|(at, sample)| (*at, sample[index])).collect();
        let Some(trend) = Trend::of(&points, *allowed) else {
            println!("{name}: too few looks");
            return false;
        };
        let Trend { median, growth, is_flat: stays } = trend;
        println!("{name}: {median:.1}, {growth:+.1} in the second half: {}", if stays { "flat" } else { "GROWS" });
        is_flat &= stays;
    }
    println!("{}", if is_flat { "flat" } else { "NOT FLAT" });
    is_flat
}
