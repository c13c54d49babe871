//! A model of the topic, and a node that runs one request at a time on it.

use std::collections::HashMap;
use std::time::Duration;

use corelog_registry::{Operation, Page, Position, Record, Replica, Response, Step};
use corelog_wire::ids::TopicId;
use serde_json::{Value, json};

/// The committed records of `_schemas`.
#[derive(Clone, Default)]
pub(crate) struct Log {
    /// Zero until the topic is created.
    pub(crate) incarnation: u8,
    pub(crate) records: Vec<(i64, Record)>,
    pub(crate) end: i64,
}

impl Log {
    pub(crate) fn find_end(&self) -> Option<Position> {
        (self.incarnation > 0).then_some(Position { topic: TopicId([self.incarnation; 16]), offset: self.end })
    }

    pub(crate) fn fetch(&self, from: i64, count: usize) -> Page {
        let rest = &self.records[self.records.partition_point(|(offset, _)| *offset < from)..];
        let next = rest.get(count).map_or(self.end, |(offset, _)| *offset);
        Page { records: rest.iter().take(count).cloned().collect(), next }
    }

    pub(crate) fn append(&mut self, records: &[Record]) {
        self.records.extend((self.end..).zip(records.iter().cloned()));
        self.end += records.len() as i64;
    }

    /// Keeps the last record of each key below `clean_end`, and drops the tombstones below `horizon`.
    pub(crate) fn compact(&mut self, clean_end: i64, horizon: i64) {
        let clean = self.records.iter().filter(|(offset, _)| *offset < clean_end);
        let last: HashMap<_, _> = clean.map(|(offset, record)| (record.key.clone(), *offset)).collect();
        self.records.retain(|(offset, record)| {
            *offset >= clean_end || (last[&record.key] == *offset && (record.value.is_some() || *offset >= horizon))
        });
    }
}

/// Builds a request from a line such as `GET /subjects`.
pub(crate) fn request(line: &str, body: &Value) -> http::Request<String> {
    let (method, path) = line.split_once(' ').unwrap();
    let builder = http::Request::builder().method(method).uri(path);
    builder.header("content-type", "application/vnd.schemaregistry.v1+json").body(body.to_string()).unwrap()
}

/// Returns the body of a request for an Avro record with these fields.
pub(crate) fn avro(fields: &Value) -> Value {
    json!({"schema": json!({"type": "record", "name": "R", "fields": fields}).to_string()})
}

/// Returns the body of a request for a schema that is compatible with that of every other `doc`.
pub(crate) fn documented(doc: impl ToString) -> Value {
    json!({"schema": json!({"type": "record", "name": "R", "doc": doc.to_string(), "fields": []}).to_string()})
}

/// Returns `body` with additional members.
pub(crate) fn with(mut body: Value, members: Value) -> Value {
    body.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    body
}

#[derive(Default)]
pub(crate) struct Node {
    pub(crate) log: Log,
    pub(crate) replica: Replica,
    pub(crate) now: Duration,
}

impl Node {
    /// Compacts the whole topic and forgets everything else.
    pub(crate) fn compact_and_restart(&mut self) {
        self.log.compact(i64::MAX, i64::MAX);
        self.replica = Replica::default();
    }

    pub(crate) fn respond(&mut self, request: &http::Request<String>) -> Response {
        let Self { log, replica, now } = self;
        let mut operation = match Operation::new(request) {
            Ok(operation) => operation,
            Err(response) => return response,
        };
        loop {
            match operation.poll(*now, replica) {
                Step::FindEnd => operation.handle_end(*now, replica, log.find_end()),
                Step::Fetch(from) => operation.handle_page(*now, replica, &log.fetch(from.offset, 100)),
                Step::CreateTopic => {
                    log.incarnation = 1;
                    operation.handle_failure();
                }
                Step::Append(at, records) => {
                    assert_eq!(at.offset, log.end);
                    log.append(&records);
                    operation.handle_appended(*now, replica);
                }
                Step::Respond(response) => return response,
            }
        }
    }

    /// Sends a request that must succeed.
    #[track_caller]
    pub(crate) fn send(&mut self, line: &str, body: &Value) -> Value {
        let Response { status, body } = self.respond(&request(line, body));
        assert_eq!(status, 200, "{line}: {body}");
        serde_json::from_str(&body).unwrap_or(Value::String(body))
    }

    #[track_caller]
    pub(crate) fn ok(&mut self, line: &str) -> Value {
        self.send(line, &Value::Null)
    }

    /// Returns the id.
    #[track_caller]
    pub(crate) fn register(&mut self, subject: &str, body: &Value) -> i64 {
        self.send(&format!("POST /subjects/{subject}/versions"), body)["id"].as_i64().unwrap()
    }

    /// Sends a request that must fail with `code` and write nothing. Returns the message.
    #[track_caller]
    pub(crate) fn refuse(&mut self, line: &str, body: &Value, code: u32) -> String {
        let end = self.log.end;
        let Response { status, body } = self.respond(&request(line, body));
        let error: Value = serde_json::from_str(&body).unwrap();
        assert_eq!(error["error_code"], code, "{line}: {body}");
        assert_eq!(status.to_string(), code.to_string()[..3]);
        assert_eq!(self.log.end, end);
        error["message"].as_str().unwrap().to_owned()
    }

    #[track_caller]
    pub(crate) fn fails(&mut self, line: &str, code: u32) {
        self.refuse(line, &Value::Null, code);
    }
}
