//! Three nodes that serve concurrent requests, with lost and delayed messages, restarts and compaction.
//!
//! The checker sees only requests and responses. It verifies:
//! - No id stands for two schemas, ever, and no version of a subject does.
//! - After a registration is acknowledged, every node returns its id, unless a delete of its subject has begun.
//! - All nodes end in the state of a node that reads the compacted topic from the start.
//!
//! `CORELOG_SEEDS` multiplies the number of seeds.

use std::collections::HashMap;
use std::time::Duration;

use corelog_registry::{Operation, Page, Position, Record, Replica, Response, Step};
use fastrand::Rng;
use serde_json::Value;

use crate::model::{Log, Node, documented, request};

const NODES: usize = 3;
const CLIENTS: usize = 6;
const STEPS: usize = 1500;
const SUBJECTS: usize = 6;
/// The subjects from this one on are also deleted.
const FIRST_DELETED: usize = 3;
const NOW: Duration = Duration::ZERO;

/// A deliberate bug, which the checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    /// Appends ignore the expected offset.
    Unconditional,
    /// A node takes an old high watermark for the end.
    StaleEnd,
    /// An append counts as committed although it was refused.
    RefusalIgnored,
    /// The highest id is not kept through compaction.
    HighestIdLost,
}

#[derive(Clone, Copy, Debug)]
enum Goal {
    Register { subject: usize, doc: u32 },
    Read(Registration),
    Delete { subject: usize, is_permanent: bool },
}

#[derive(Clone, Copy, Debug)]
struct Registration {
    subject: usize,
    doc: u32,
    id: i64,
    /// The number of permanent deletes of the subject that had finished when the registration began.
    deletes: usize,
}

/// The result of a step, on its way to the node.
enum Reply {
    End(Option<Position>),
    Page(Page),
    Appended,
    Failure,
}

struct Client {
    node: usize,
    goal: Goal,
    operation: Operation,
    reply: Option<Reply>,
    /// The log end offset and [`Checker::deletes_finished`] at the start.
    started_at: i64,
    deletes: usize,
}

#[derive(Default)]
struct Checker {
    docs_by_id: HashMap<i64, u32>,
    docs_by_version: HashMap<(usize, i64), u32>,
    versions_by_doc: HashMap<(usize, u32), i64>,
    registrations: Vec<Registration>,
    /// By subject. A delete whose outcome is unknown never finishes.
    deletes_begun: [usize; SUBJECTS],
    deletes_finished: [usize; SUBJECTS],
}

impl Checker {
    fn check(&mut self, client: &Client, Response { status, body }: &Response) -> Result<(), String> {
        let value: Value = serde_json::from_str(body).unwrap();
        let ensure = |holds: bool, rule: &str| holds.then_some(()).ok_or(format!("{rule}: {:?}, {body}", client.goal));
        match client.goal {
            Goal::Register { subject, doc } => {
                ensure(*status == 200, "a registration failed")?;
                let [id, version] = ["id", "version"].map(|name| value[name].as_i64().unwrap());
                ensure(*self.docs_by_id.entry(id).or_insert(doc) == doc, "one id has two schemas")?;
                if subject < FIRST_DELETED {
                    let first = *self.docs_by_version.entry((subject, version)).or_insert(doc);
                    ensure(first == doc, "one version has two schemas")?;
                    let first = *self.versions_by_doc.entry((subject, doc)).or_insert(version);
                    ensure(first == version, "one schema has two versions")?;
                }
                self.registrations.push(Registration { subject, doc, id, deletes: client.deletes });
            }
            Goal::Read(registration) if *status == 200 => {
                ensure(value["doc"].as_str() == Some(&registration.doc.to_string()), "one id has two schemas")?;
            }
            Goal::Read(Registration { subject, deletes, .. }) => {
                ensure(self.deletes_begun[subject] > deletes, "an acknowledged id is missing")?;
            }
            Goal::Delete { subject, is_permanent } => {
                ensure([200, 404].contains(status), "a delete failed")?;
                self.deletes_finished[subject] += usize::from(is_permanent);
            }
        }
        Ok(())
    }
}

struct World {
    random: Rng,
    mutant: Option<Mutant>,
    /// Some runs use only one subject, so that the highest id is often deleted.
    first_subject: usize,
    log: Log,
    replicas: [Replica; NODES],
    /// The end of the topic at each node's last request. Older tombstones may be removed.
    read_up_to: [i64; NODES],
    clients: Vec<Client>,
    /// Appends that their senders have given up on.
    delayed: Vec<(Position, Vec<Record>)>,
    checker: Checker,
    conflicts: usize,
}

impl World {
    fn step(&mut self) -> Result<(), String> {
        match self.random.u32(..100) {
            0 => {
                let node = self.random.usize(..NODES);
                self.replicas[node] = Replica::default();
                self.read_up_to[node] = 0;
                self.clients.retain(|client| client.node != node);
            }
            1..=4 => {
                // The cleaner works on older segments, and keeps tombstones for longer than a reader may lag.
                let clean_end = self.clients.iter().map(|client| client.started_at).min().unwrap_or(self.log.end);
                self.log.compact(clean_end, self.read_up_to.into_iter().min().unwrap());
            }
            5..=7 if !self.delayed.is_empty() => {
                let (at, records) = self.delayed.swap_remove(self.random.usize(..self.delayed.len()));
                self.append(at, &records);
            }
            _ if self.clients.len() < CLIENTS => return self.start_client(),
            _ => return self.advance_client(),
        }
        Ok(())
    }

    fn start_client(&mut self) -> Result<(), String> {
        let recent = self.checker.registrations.iter().rev().nth(self.random.usize(..3).pow(4));
        let subject = self.random.usize(self.first_subject..SUBJECTS);
        let goal = match (self.random.u32(..10), recent) {
            (0..3, Some(registration)) => Goal::Read(*registration),
            (3..9, _) if subject >= FIRST_DELETED => Goal::Delete { subject, is_permanent: self.random.bool() },
            (9, _) => Goal::Register { subject, doc: self.random.u32(..3) },
            _ if subject < FIRST_DELETED && self.random.bool() => Goal::Register { subject, doc: 0 },
            _ => Goal::Register { subject, doc: self.random.u32(..) },
        };
        let request = match goal {
            Goal::Register { subject, doc } => {
                request(&format!("POST /subjects/s{subject}/versions"), &documented(doc))
            }
            Goal::Read(Registration { id, .. }) => request(&format!("GET /schemas/ids/{id}/schema"), &Value::Null),
            Goal::Delete { subject, is_permanent } => {
                self.checker.deletes_begun[subject] += usize::from(is_permanent);
                request(&format!("DELETE /subjects/s{subject}?permanent={is_permanent}"), &Value::Null)
            }
        };

        let client = Client {
            node: self.random.usize(..NODES),
            goal,
            operation: Operation::new(&request).unwrap(),
            reply: None,
            started_at: self.log.end,
            deletes: self.checker.deletes_finished[subject],
        };
        if let Some(response) = client.operation.poll_cached(&self.replicas[client.node]) {
            return self.checker.check(&client, &response);
        }
        self.clients.push(client);
        Ok(())
    }

    /// Either performs a client's next step, or delivers its result.
    fn advance_client(&mut self) -> Result<(), String> {
        let mut client = self.clients.swap_remove(self.random.usize(..self.clients.len()));
        let replica = &self.replicas[client.node];
        match client.reply.take() {
            Some(Reply::End(end)) => client.operation.handle_end(NOW, replica, end),
            Some(Reply::Page(page)) => client.operation.handle_page(NOW, replica, &page),
            Some(Reply::Appended) => client.operation.handle_appended(NOW, replica),
            Some(Reply::Failure) => client.operation.handle_failure(),
            None => match client.operation.poll(NOW, replica) {
                Step::Respond(response) => {
                    self.read_up_to[client.node] = self.read_up_to[client.node].max(client.started_at);
                    return self.checker.check(&client, &response);
                }
                step => {
                    let reply = self.perform(step);
                    client.reply = Some(if self.random.u32(..10) == 0 { Reply::Failure } else { reply });
                }
            },
        }
        self.clients.push(client);
        Ok(())
    }

    fn perform(&mut self, step: Step) -> Reply {
        match step {
            Step::FindEnd => {
                let lag = if self.mutant == Some(Mutant::StaleEnd) { 20 } else { 0 };
                Reply::End(self.log.find_end().map(|end| Position { offset: (end.offset - lag).max(0), ..end }))
            }
            // A fetch returns whole batches, and so at least the largest write of these clients.
            Step::Fetch(from) => Reply::Page(self.log.fetch(from.offset, self.random.usize(8..20))),
            Step::CreateTopic => {
                self.log.incarnation = 1;
                Reply::Failure
            }
            Step::Append(at, records) if self.random.u32(..10) == 0 => {
                self.delayed.push((at, records));
                Reply::Failure
            }
            Step::Append(at, records) => {
                let is_appended = self.append(at, &records) || self.mutant == Some(Mutant::RefusalIgnored);
                if is_appended { Reply::Appended } else { Reply::Failure }
            }
            Step::Respond(_) => panic!("a response is not performed"),
        }
    }

    fn append(&mut self, at: Position, records: &[Record]) -> bool {
        if at.offset != self.log.end && self.mutant != Some(Mutant::Unconditional) {
            self.conflicts += 1;
            return false;
        }
        self.log.append(records);
        if self.mutant == Some(Mutant::HighestIdLost) {
            self.log.records.retain(|(_, record)| !record.key.starts_with(br#"{"keytype":"NOOP""#));
        }
        true
    }

    /// Compares each node with one that starts on the compacted topic, and registers one more schema there.
    fn finish(mut self) -> Result<usize, String> {
        let mut fresh = Node { log: self.log.clone(), ..Node::default() };
        fresh.compact_and_restart();
        let expected = fresh.ok("GET /schemas?deleted=true");
        for replica in std::mem::take(&mut self.replicas) {
            if (Node { log: self.log.clone(), replica, now: NOW }).ok("GET /schemas?deleted=true") != expected {
                return Err("the nodes differ".to_owned());
            }
        }

        if self.checker.docs_by_id.contains_key(&fresh.register("last", &documented("last"))) {
            return Err("one id has two schemas: after compaction".to_owned());
        }
        Ok(self.conflicts)
    }
}

/// Returns the number of refused appends, or the first violation.
fn run(seed: u64, mutant: Option<Mutant>) -> Result<usize, String> {
    let mut world = World {
        random: Rng::with_seed(seed),
        mutant,
        first_subject: if seed % 3 == 2 { SUBJECTS - 1 } else { 0 },
        log: Log::default(),
        replicas: Default::default(),
        read_up_to: [0; NODES],
        clients: Vec::new(),
        delayed: Vec::new(),
        checker: Checker::default(),
        conflicts: 0,
    };
    for _ in 0..STEPS {
        world.step()?;
    }
    world.finish()
}

#[test]
fn concurrent_registrations_never_share_an_id() {
    let factor: u64 = std::env::var("CORELOG_SEEDS").map_or(1, |text| text.parse().unwrap());
    let conflicts = (0..40 * factor).map(|seed| run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}")));
    assert!(conflicts.sum::<usize>() > 400, "the nodes did not compete");
}

#[test]
fn the_checker_finds_each_mutant() {
    let mutants = [
        (Mutant::Unconditional, "one id has two schemas"),
        (Mutant::StaleEnd, "an acknowledged id is missing"),
        (Mutant::RefusalIgnored, "one id has two schemas"),
        (Mutant::HighestIdLost, "one id has two schemas"),
    ];
    for (mutant, rule) in mutants {
        let is_found = |seed| run(seed, Some(mutant)).is_err_and(|violation| violation.starts_with(rule));
        assert!((0..200).any(is_found), "{mutant:?} survived");
    }
}
