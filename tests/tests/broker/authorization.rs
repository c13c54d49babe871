//! Authorization of every API, allowed and denied, on every shard and broker. The table is in [`cases`].
//!
//! Each row of the table is a client with its own loopback address and its own ACLs, so no authentication is needed.
//! The expectations also hold for a new Apache Kafka with [`SETTINGS`]; see `tests/README.md`.

mod cases;
mod management;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr};

use corelog_client::acls;
use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, decode, request_bytes};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::{WAIT_MAX, poll};
use corelog_wire::acl::{
    AclBinding, AclFilter, AclOperation, CLUSTER_NAME, PatternType, Permission, ResourceType, WILDCARD,
};
use corelog_wire::api::create_acls::CreateAclsRequest;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::message::Request;

/// Everything is allowed until the test has granted itself all permissions, and so denied them to everybody else.
const SETTINGS: [(&str, &str); 2] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("allow.everyone.if.no.acl.found", "true"),
];

/// The addresses from which the test administers, and from which Kafka's broker reaches its controller.
const ADMIN_HOSTS: &str = "127.0.0.0/24";

const EVERYTHING: &str =
    "All Topic:*, All Group:*, All TransactionalId:*, All User:*, All DelegationToken:*, All Cluster";

/// A request, and what clients with different ACLs get in response.
struct Case {
    api: ApiKey,
    version: i16,
    frame: Vec<u8>,
    /// Decodes the response into its `Debug` form.
    show: fn(Vec<u8>, i16) -> String,
    /// Pairs of ACLs and expectations, each a comma-separated list.
    ///
    /// An ACL is `[!]OPERATION TYPE[:NAME|^PREFIX]`. The default names are `t`, `g` and `x`. With `!` it is a denial, and
    /// if the list begins with one, everything else is allowed.
    ///
    /// An expectation is an authorization error code, once per occurrence; `+TEXT`, which some broker's response must
    /// contain; `-TEXT`, which none may; or `coordinator`, which exempts the other brokers from the error codes.
    rows: &'static [(&'static str, &'static str)],
}

impl Case {
    fn new<R>(version: i16, request: &R, rows: &'static [(&str, &str)]) -> Self
    where
        R: Request<'static, Response<'static>: Debug>,
    {
        let show = |frame: Vec<u8>, version| format!("{:?}", decode::<R>(frame.leak(), version).unwrap().1);
        Self { api: R::KEY, version, frame: request_bytes(1, version, request), show, rows }
    }

    fn send(&self, client: &mut Client) -> String {
        client.send_bytes(&self.frame).unwrap();
        client.receive().map_or_else(|error| format!("no response: {error}"), |frame| (self.show)(frame, self.version))
    }

    /// Sends the request as the administrator until one broker reports no error, and returns that response.
    fn until_success(&self, brokers: &[SocketAddr]) -> String {
        let mut last = String::new();
        let response = poll(WAIT_MAX, || {
            let mut responses = brokers.iter().map(|broker| self.send(&mut Client::connect(*broker).unwrap()));
            responses.find(|response| {
                last.clone_from(response);
                error_codes(response).is_empty()
            })
        });
        response.unwrap_or_else(|| panic!("{last}"))
    }
}

fn call<R: Request<'static>>(client: &mut Client, version: i16, request: &R) -> R::Response<'static> {
    client.send(version, request).unwrap();
    decode::<R>(client.receive().unwrap().leak(), version).unwrap().1
}

/// Returns the errors in the `Debug` form of a response.
fn error_codes(response: &str) -> Vec<ErrorCode> {
    let names = response.split("error_code: ").skip(1).map(|rest| rest.split([',', ' ']).next());
    let codes = names.map(|name| *ErrorCode::ALL.iter().find(|code| code.name() == name).unwrap());
    codes.filter(|code| !code.is_none()).collect()
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(", ").filter(|item| !item.is_empty())
}

/// Parses the ACLs of a row.
fn parse_acls(list: &str, host: &str) -> Vec<AclBinding> {
    let parse = |item: &str| {
        let (operation, resource) = item.trim_start_matches('!').split_once(' ').unwrap();
        let (kind, name) = resource.split_once([':', '^']).unwrap_or((resource, ""));
        let resource_type = *ResourceType::VALUES.iter().find(|it| it.to_string() == kind).unwrap();
        let name = match (name, resource_type) {
            ("", ResourceType::Topic) => "t",
            ("", ResourceType::Group) => "g",
            ("", ResourceType::TransactionalId) => "x",
            ("", ResourceType::Cluster) => CLUSTER_NAME,
            ("", _) => WILDCARD,
            (name, _) => name,
        };
        AclBinding {
            resource_type,
            pattern_type: if resource.contains('^') { PatternType::Prefixed } else { PatternType::Literal },
            name: name.to_owned(),
            principal: "User:ANONYMOUS".to_owned(),
            host: host.to_owned(),
            operation: *AclOperation::VALUES.iter().find(|it| it.to_string() == operation).unwrap(),
            permission: if item.starts_with('!') { Permission::Deny } else { Permission::Allow },
        }
    };
    let lists = if list.starts_with('!') { vec![EVERYTHING, list] } else { vec![list] };
    lists.into_iter().flat_map(items).map(parse).collect()
}

/// Creates ACLs and waits until every broker enforces them.
fn create_acls(brokers: &[SocketAddr], acls: Vec<AclBinding>) {
    let acls = &*acls.leak();
    let creations = &*acls.iter().map(acls::creation).collect::<Vec<_>>().leak();
    for broker in brokers {
        let client = &mut Client::connect(*broker).unwrap();

        // A slow machine can take longer than an election timeout to apply this many. Clients then repeat the request.
        let created = poll(WAIT_MAX, || {
            let created = call(client, 3, &CreateAclsRequest { creations: creations.into() });
            created.results.iter().all(|result| result.error_code != ErrorCode::REQUEST_TIMED_OUT).then_some(created)
        });
        let created = created.expect("the cluster has a controller");
        assert!(created.results.iter().all(|result| result.error_code.is_none()), "{created:?}");
        let is_applied = poll(WAIT_MAX, || {
            let stored = acls::described(&call(client, 3, &acls::description(&AclFilter::default()))).ok()?;
            acls.iter().all(|acl| stored.binary_search(acl).is_ok()).then_some(())
        });
        assert!(is_applied.is_some(), "{broker} does not have the ACLs");
    }
}

/// Returns the deviations of the brokers' responses from a row's expectations.
fn check(responses: &[String], expected: &str) -> Vec<String> {
    let mut codes: Vec<i16> = items(expected).filter_map(|item| item.parse().ok()).collect();
    codes.sort_unstable();
    let mut failures = Vec::new();
    let is_exempt = |response: &&String| expected.contains("coordinator") && response.contains("NOT_COORDINATOR");
    assert!(!responses.iter().all(|response| is_exempt(&response)), "no coordinator: {responses:?}");
    for response in responses.iter().filter(|response| !is_exempt(response)) {
        let denials = error_codes(response).into_iter().filter(|it| it.to_string().ends_with("AUTHORIZATION_FAILED"));
        let mut denials: Vec<i16> = denials.map(ErrorCode::code).collect();
        denials.sort_unstable();
        let has_leak = items(expected).any(|item| item.strip_prefix('-').is_some_and(|text| response.contains(text)));
        if denials != codes || has_leak || response.starts_with("no response") {
            failures.push(format!("{response:.1500}"));
        }
    }
    let wanted = items(expected).filter_map(|item| item.strip_prefix('+'));
    let missing = wanted.filter(|text| !responses.iter().any(|response| response.contains(text)));
    failures.extend(missing.map(|text| format!("no `{text}` in {:.1500}", responses[0])));
    failures
}

fn run_table(brokers: &[SocketAddr]) {
    create_acls(brokers, parse_acls(EVERYTHING, ADMIN_HOSTS));
    let cases = cases::all(&cases::Fixture::create(brokers));
    let covered: BTreeSet<_> = cases.iter().map(|case| case.api.key()).collect();
    let missing: Vec<_> = ApiKey::ALL.iter().filter(|api| !covered.contains(&api.key())).collect();
    assert!(missing.is_empty(), "add {missing:?} to cases.rs");

    let rows = cases.iter().flat_map(|case| case.rows.iter().map(move |row| (case, row)));
    let rows: Vec<_> = rows.zip((Ipv4Addr::new(127, 2, 0, 1).to_bits()..).map(Ipv4Addr::from_bits)).collect();
    create_acls(brokers, rows.iter().flat_map(|((_, (acls, _)), host)| parse_acls(acls, &host.to_string())).collect());
    let mut failures = Vec::new();
    for ((case, (acls, expected)), host) in rows {
        // Two open connections are on different shards.
        let connect = |broker: &SocketAddr| [(); 2].map(|()| Client::connect_from(host, *broker).unwrap());
        let mut clients: Vec<_> = brokers.iter().flat_map(connect).collect();
        let responses: Vec<_> = clients.iter_mut().map(|client| case.send(client)).collect();
        if let Some(failure) = check(&responses, expected).first() {
            failures
                .push(format!("{} v{} with [{acls}]: expected [{expected}], got {failure}", case.api, case.version));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn secured(options: Options) -> Options {
    let small = [("offsets.topic.num.partitions", "4"), ("transaction.state.log.num.partitions", "4")];
    SETTINGS.iter().chain(&small).fold(options.cores(2), |options, (key, value)| options.set(key, value))
}

#[test]
fn every_api_is_authorized_on_every_shard() {
    // The table locks out other tests, so it does not use the broker of `start_or_external`.
    let external = std::env::var("CORELOG_TEST_AUTHORIZER_BOOTSTRAP").ok().map(|address| address.parse().unwrap());
    let broker = external.is_none().then(|| secured(Options::new()).start());
    let address = external.or(broker.as_ref().map(Broker::address)).unwrap();
    run_table(&[address]);
    management::check(address);
}

#[test]
fn every_api_is_authorized_on_every_broker() {
    let cluster = Cluster::start_with(3, secured(Cluster::small()));
    run_table(&[1, 2, 3].map(|id| cluster.address(id)));
}
