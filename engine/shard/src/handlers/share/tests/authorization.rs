//! Revocation while a ShareFetch waits, and the ownership of sessions.

use alloc::sync::Arc;

use corelog_base::types::{ListenerId, Principal, Session};
use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};

use super::*;
use crate::server::testing::on_shard;

fn log_in(fixture: &mut Fixture, user: &str) -> ConnectionId {
    fixture.connections += 1;
    let id = ConnectionId(fixture.connections);
    let anonymous = Session::anonymous(([10, 0, 0, 1], 1).into(), ListenerId(0));
    fixture.host.open_session(id, Session { principal: Principal::User(user.into()), ..anonymous });
    id
}

#[test]
fn waiting_fetch_acquires_nothing_after_a_denial() {
    for (resource_type, name, errors) in
        [(ResourceType::Topic, "t", vec![ErrorCode::TOPIC_AUTHORIZATION_FAILED]), (ResourceType::Group, GROUP, vec![])]
    {
        let mut host = TestBroker::with_shards(1, |config| {
            config.set("share.coordinator.state.topic.num.partitions", "2").unwrap();
            config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
            config.set("allow.everyone.if.no.acl.found", "true").unwrap();
            config.set("super.users", "User:ANONYMOUS").unwrap();
        });
        host.create_topic("t", 1, &[]);
        host.create_topic(OFFSETS_TOPIC, 2, &[]);
        let mut fixture = Fixture { host, partitions: 1, connections: 0 };
        assert_eq!(fixture.alter(&[(0, 0)]), ErrorCode::NONE);
        let mut alice = Member { connection: log_in(&mut fixture, "alice"), ..fixture.member("a") };
        alice.request.max_wait_ms = 10_000;
        fixture.send_fetch(&mut alice, &[]);
        fixture.host.commit();
        assert!(fixture.host.try_reply(alice.connection).is_none());
        let name = name.into();
        let principal = "User:alice".into();
        let host = "*".into();
        let pattern_type = PatternType::Literal;
        let operation = AclOperation::Read;
        let permission = Permission::Deny;
        let acl = AclBinding { resource_type, pattern_type, name, principal, host, operation, permission };
        fixture.host.propose(&[MetadataRecord::Acl(Arc::new(acl))]);
        fixture.host.commit();
        fixture.produce(2);
        assert_eq!(fixture.receive(&alice), Fetched { errors, ..Fetched::default() });
        let mut other = fixture.member("b");
        assert_eq!(fixture.fetch(&mut other, &[]), [(0, 1, 1)]);
    }
}

#[test]
fn session_belongs_to_its_principal() {
    let mut fixture = Fixture::new(&[]);
    fixture.produce(2);
    let mut owner = fixture.member("a");
    assert_eq!(fixture.fetch(&mut owner, &[]), [(0, 1, 1)]);
    let mut other = Member { connection: log_in(&mut fixture, "bob"), ..owner };
    for epoch in [1, OPEN_EPOCH, CLOSE_EPOCH] {
        other.request.share_session_epoch = epoch;
        assert_eq!(fixture.try_fetch(&mut other, &[]).error, ErrorCode::SHARE_SESSION_NOT_FOUND);
    }
    assert_eq!(fixture.acknowledge(&mut owner, &[(0, 1, &[ACCEPT])]), ErrorCode::NONE);
}

#[test]
fn locks_belong_to_their_principal_on_every_shard() {
    let mut fixture = Fixture::without_state(2, 1, &[], &[]);
    assert_eq!(fixture.alter(&[(0, 0)]), ErrorCode::NONE);
    fixture.produce(2);
    let mut owner = fixture.member("a");
    let request = owner.request;
    assert_eq!(fixture.fetch(&mut owner, &[]), [(0, 1, 1)]);
    fixture.connections = on_shard(1, 0);
    let mut other = Member { connection: log_in(&mut fixture, "bob"), request };
    assert_eq!(fixture.fetch(&mut other, &[]), []);
    assert_eq!(fixture.acknowledge(&mut other, &[(0, 0, &[RELEASE])]), ErrorCode::INVALID_RECORD_STATE);
    other.request.share_session_epoch = CLOSE_EPOCH;
    assert_eq!(fixture.fetch(&mut other, &[]), []);
    assert_eq!(fixture.acknowledge(&mut owner, &[(0, 1, &[ACCEPT])]), ErrorCode::NONE);
}
