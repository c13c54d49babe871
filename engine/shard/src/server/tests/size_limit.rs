//! The limits on the entries and bytes of a request.

use corelog_base::types::Principal;
use corelog_wire::api::delete_groups::DeleteGroupsRequest;
use corelog_wire::message::Request;

use super::*;
use crate::handlers::size_limit::SPARE_ENTRIES;

fn secured_broker() -> TestBroker {
    TestBroker::with(|config| {
        config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
        config.set("super.users", "User:admin").unwrap();
    })
}

fn is_served<'a>(host: &mut TestBroker, user: &str, version: i16, request: &impl Request<'a>) -> bool {
    let id = host.open_as(1, Principal::User(user.into()));
    host.send(id, version, request);
    host.commit();
    let is_served = host.try_reply(id).is_some();
    assert_eq!(host.closed.contains(&id), !is_served);
    host.disconnect(id);
    is_served
}

#[test]
fn entries_are_limited_by_the_size_of_the_cluster() {
    let mut host = secured_broker();
    host.create_topic("t", 5, &[]);
    for (count, expected) in [(SPARE_ENTRIES + 5, true), (SPARE_ENTRIES + 6, false)] {
        let partitions = vec![FetchPartition::default(); count];
        let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
        let request = FetchRequest { topics: (&topics).into(), session_epoch: -1, ..Default::default() };
        assert_eq!(is_served(&mut host, "admin", FETCH, &request), expected);
    }
    assert!(host.messages.last().unwrap().1.contains("10007 topics, partitions or other entries, more than 10006"));
}

#[test]
fn only_operators_may_name_many_groups_or_long_ones() {
    let mut host = secured_broker();
    let long = "g".repeat(32_000);
    for (group, count, expected) in [
        ("g", SPARE_ENTRIES, [true, true]),
        ("g", SPARE_ENTRIES + 1, [false, true]),
        ("g", limits::REQUEST_ENTRIES_MAX + 1, [false, false]),
        (&long, 39, [true, true]),
        (&long, 40, [false, true]),
        (&long, 440, [false, false]),
    ] {
        let groups = vec![group; count];
        let request = DeleteGroupsRequest { groups_names: (&groups).into() };
        assert_eq!(["user", "admin"].map(|user| is_served(&mut host, user, 2, &request)), expected, "{count}");
    }
}
