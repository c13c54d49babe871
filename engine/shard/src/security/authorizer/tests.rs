//! Compares the authorizer's index and cache with a direct reading of Kafka's rules.

use alloc::sync::Arc;
use alloc::vec;

use corelog_base::types::ListenerId;
use corelog_metadata::{MetadataImage, MetadataRecord, encoding, snapshot};

use super::*;

/// ACL hosts, each with the indices of the [`CLIENTS`] that it matches.
const HOSTS: [(&str, &[usize]); 9] = [
    ("*", &[0, 1, 2, 3]),
    ("10.0.0.1", &[0, 2]),
    ("10.0.0.0/31", &[0, 2]),
    ("10.9.9.9/8", &[0, 1, 2]),
    ("0.0.0.0/0", &[0, 1, 2]),
    ("2001:db8::/32", &[3]),
    ("2001:db8:0:0:0:0:0:1", &[3]),
    ("2001:db8::1", &[]),
    ("localhost", &[]),
];
const CLIENTS: [&str; 4] = ["10.0.0.1:1", "10.0.0.2:1", "[::ffff:10.0.0.1]:1", "[2001:db8::1]:1"];

fn name(random: &mut fastrand::Rng) -> String {
    (0..random.usize(1..4)).map(|_| random.choice(['a', 'b', 'é', 'è', '*']).unwrap()).collect()
}

fn random_acl(random: &mut fastrand::Rng) -> Arc<AclBinding> {
    Arc::new(AclBinding {
        resource_type: random.choice([ResourceType::Topic, ResourceType::Group]).unwrap(),
        pattern_type: *random.choice(PatternType::VALUES).unwrap(),
        name: name(random),
        principal: random.choice(["User:a", "User:ab", "User:*", "Group:a", "User:ANONYMOUS"]).unwrap().into(),
        host: random.choice(HOSTS).unwrap().0.into(),
        operation: *random.choice(AclOperation::VALUES).unwrap(),
        permission: random.choice([Permission::Allow, Permission::Allow, Permission::Deny]).unwrap(),
    })
}

/// Returns `None` if no ACL applies to the topic.
fn model(acls: &Acls, session: &Session, client: usize, topic: &str, operation: AclOperation) -> Option<bool> {
    use AclOperation::*;
    let applies = |acl: &&Arc<AclBinding>| match (acl.resource_type, acl.pattern_type) {
        (ResourceType::Topic, PatternType::Literal) => acl.name == topic || acl.name == "*",
        (ResourceType::Topic, PatternType::Prefixed) => topic.starts_with(&acl.name),
        _ => false,
    };
    acls.iter().find(applies)?;
    let has = |permission, operations: &[AclOperation]| {
        acls.iter().filter(applies).any(|acl| {
            [session.principal.to_string().as_str(), "User:*"].contains(&acl.principal.as_str())
                && match session.is_proxied {
                    true => acl.host == "*" || permission == Permission::Deny,
                    false => HOSTS.iter().any(|(host, clients)| *host == acl.host && clients.contains(&client)),
                }
                && acl.permission == permission
                && operations.contains(&acl.operation)
        })
    };
    let implying = match operation {
        Describe => vec![All, Describe, Read, Write, Delete, Alter],
        DescribeConfigs => vec![All, DescribeConfigs, AlterConfigs],
        _ => vec![All, operation],
    };
    Some(!has(Permission::Deny, &[All, operation]) && has(Permission::Allow, &implying))
}

#[test]
fn decisions_match_the_model_through_changes_and_snapshots() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut image = MetadataImage::default();
        let super_users = ["User:root".into()].into();
        let allows_without_acl = random.bool();
        let mut authorizer =
            Authorizer::new(&AuthorizerConfig { is_enabled: true, super_users, allows_without_acl }).unwrap();
        for _ in 0..8 {
            let mut records = Vec::new();
            for acl in image.acls().iter() {
                if random.u8(..4) == 0 {
                    records.push(MetadataRecord::RemoveAcl(acl.clone()));
                }
            }
            records.extend((0..10).map(|_| MetadataRecord::Acl(random_acl(&mut random))));
            let records = encoding::decode(&encoding::encode(&records).unwrap()).unwrap();
            image.apply(image.offset().next(), 1, &records).unwrap();
            assert_eq!(snapshot::from_bytes(&snapshot::to_bytes(&image)).as_ref(), Ok(&image));
            authorizer.invalidate();
            for _ in 0..60 {
                let user = random.choice([None, Some("a"), Some("a"), Some("ab"), Some("root")]).unwrap();
                let client = random.usize(..CLIENTS.len());
                let topic = name(&mut random);
                let principal = user.map_or(Principal::Anonymous, |name| Principal::User(name.into()));
                let session = Session {
                    principal,
                    is_proxied: random.u8(..4) == 0,
                    ..Session::anonymous(CLIENTS[client].parse().unwrap(), ListenerId(0))
                };
                for operation in ResourceType::Topic.operations() {
                    let outcome = model(image.acls(), &session, client, &topic, *operation);
                    outcomes.insert(outcome);
                    assert_eq!(
                        authorizer.allowed(image.acls(), &session, Resource::Topic(&topic)).contains(*operation),
                        user == Some("root") || outcome.unwrap_or(allows_without_acl),
                        "seed {seed}: {operation} on {topic} by {session:?}"
                    );
                }
            }
        }
    }
    assert_eq!(outcomes.len(), 3);
}

#[test]
fn cache_is_bounded() {
    let authorizer = Authorizer::new(&AuthorizerConfig { is_enabled: true, ..AuthorizerConfig::default() }).unwrap();
    let session = Session::anonymous(CLIENTS[0].parse().unwrap(), ListenerId(0));
    let cached = || authorizer.cache.borrow().iter().map(Vec::len).sum::<usize>();
    authorizer.allowed(&Acls::default(), &session, Resource::Group(&"g".repeat(TOPIC_NAME_BYTES_MAX + 1)));
    assert_eq!(cached(), 0);
    for number in 1..=20_000 {
        authorizer.allowed(&Acls::default(), &session, Resource::Topic(&format!("orders-{number}")));
        assert!(number != 1_000 || cached() > 980, "similar names must not collide: {}", cached());
    }
    assert!(cached() <= CACHE_WAYS << CACHE_SET_BITS);
}
