//! Validation and filters of CreateAcls, DescribeAcls and DeleteAcls, as observed on Kafka 4.4.0.

use std::net::SocketAddr;

use corelog_client::acls;
use corelog_tests::harness::client::Client;
use corelog_wire::acl::{AclBinding, AclFilter, PatternFilter, PatternType, ResourceType};
use corelog_wire::api::create_acls::CreateAclsRequest;
use corelog_wire::api::delete_acls::DeleteAclsRequest;

use super::{call, create_acls, parse_acls};

const PRINCIPAL: &str = "User:managed";

fn acl(text: &str, host: &str) -> AclBinding {
    AclBinding { principal: PRINCIPAL.to_owned(), ..parse_acls(text, host).remove(0) }
}

pub(super) fn check(broker: SocketAddr) {
    let client = &mut Client::connect(broker).unwrap();
    let entries = vec![
        (acl("Read Group", "10.0.0.1/8"), 0),
        (acl("Read Group", "2001:db8::/32"), 0),
        (acl("Read Group", "client.example"), 0),
        (acl("Read Group", ""), 42),
        (acl("Read Group", "10.0.0.0/33"), 42),
        (acl("Read Group", "::ffff:10.0.0.0/104"), 42),
        (acl("Alter Cluster:other", "*"), 42),
        (AclBinding { name: String::new(), ..acl("Read Group", "*") }, 42),
        (AclBinding { principal: "managed".to_owned(), ..acl("Read Group", "*") }, 42),
    ];
    let entries = &*entries.leak();
    let creations = &*entries.iter().map(|(acl, _)| acls::creation(acl)).collect::<Vec<_>>().leak();
    let results = call(client, 3, &CreateAclsRequest { creations: creations.into() }).results;
    assert!(results.iter().map(|it| it.error_code.code()).eq(entries.iter().map(|(_, code)| *code)), "{results:?}");

    let topics = [
        "Read Topic:ab",
        "Read Topic:ab",
        "Read Topic:a",
        "Read Topic:*",
        "Read Topic^a",
        "Read Topic^ab",
        "Read Topic^abc",
    ];
    create_acls(&[broker], topics.map(|text| acl(text, "*")).into());
    let own = AclFilter { principal: Some(PRINCIPAL), ..AclFilter::default() };
    let named =
        |pattern_type| AclFilter { resource_type: Some(ResourceType::Topic), name: Some("ab"), pattern_type, ..own };
    for (filter, expected) in [
        (named(PatternFilter::Match), &["*", "ab", "a", "ab"][..]),
        (named(PatternFilter::Any), &["ab", "ab"]),
        (named(PatternFilter::Exact(PatternType::Literal)), &["ab"]),
        // Ranges are stored as written and compared as strings.
        (AclFilter { host: Some("10.0.0.1/8"), ..own }, &["g"]),
        (AclFilter { host: Some("10.0.0.0/8"), ..own }, &[]),
    ] {
        let response = call(client, 3, &acls::description(&filter));
        assert_eq!(response.resources.iter().map(|it| it.acls.len()).sum::<usize>(), expected.len(), "{filter:?}");
        assert!(acls::described(&response).unwrap().iter().map(|acl| &acl.name).eq(expected), "{filter:?}");
    }

    let filters = &*vec![acls::deletion(&named(PatternFilter::Any)), acls::deletion(&own)].leak();
    for expected in [[2, 9], [0, 0]] {
        let results = call(client, 3, &DeleteAclsRequest { filters: filters.into() }).filter_results;
        assert!(results.iter().all(|it| it.error_code.is_none()), "{results:?}");
        assert!(results.iter().map(|it| it.matching_acls.len()).eq(expected), "{results:?}");
    }
}
