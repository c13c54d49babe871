//! Errors of users who lack ACLs.

use corelog_harness::broker::Broker;
use corelog_harness::cluster::Cluster as Nodes;

use super::*;

const OPERATIONS: [&str; 9] =
    ["Read", "Write", "Create", "Delete", "Alter", "Describe", "DescribeConfigs", "AlterConfigs", "ClusterAction"];

/// A broker with the super user `admin`, and the user `alice` without ACLs. The password of each is `s3cret-NAME`.
pub(crate) struct Secured {
    pub(crate) broker: Broker,
    pub(crate) cluster: Cluster,
    dir: tempfile::TempDir,
}

impl Secured {
    pub(crate) fn start() -> Self {
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
        let users = format!("{module} user_admin=\"s3cret-admin\" user_alice=\"s3cret-alice\";");
        let broker = (Nodes::small().metrics().configured_listeners())
            .set("listeners", "SASL_PLAINTEXT://127.0.0.1:0")
            .set("inter.broker.listener.name", "SASL_PLAINTEXT")
            .set("sasl.enabled.mechanisms", "PLAIN")
            .set("listener.name.sasl_plaintext.plain.sasl.jaas.config", &users)
            .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
            .set("super.users", "User:admin")
            .set("group.initial.rebalance.delay.ms", "0")
            .set("offsets.topic.num.partitions", "2")
            .start();

        let cluster = Cluster::external(broker.bootstrap());
        let secured = Self { broker, cluster, dir: tempfile::tempdir().unwrap() };
        for user in ["admin", "alice"] {
            let jaas = format!("sasl.jaas.config={module} username=\"{user}\" password=\"s3cret-{user}\";");
            let properties = format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n{jaas}\n");
            std::fs::write(secured.config(user), properties).unwrap();
        }
        secured
    }

    /// Returns the path of a user's `--command-config`.
    pub(crate) fn config(&self, user: &str) -> String {
        self.dir.path().join(user).to_str().unwrap().to_owned()
    }

    pub(crate) fn run(&self, user: &str, line: &str) -> CommandOutput {
        self.cluster.run_with(&[&words(line)[..], &["--command-config", &self.config(user)]].concat(), b"a record\n")
    }

    pub(crate) fn administer(&self, line: &str) -> String {
        let result = self.run("admin", line);
        assert_eq!(result.status, 0, "{line}: {}", result.err);
        result.out
    }

    /// Grants `alice` what each error of `run` asks for, until it succeeds. Then revokes all her ACLs.
    fn grant_until_success(&self, line: &str, run: impl Fn() -> CommandOutput) {
        let mut granted = Vec::new();
        loop {
            let result = run();
            if result.status == 0 {
                break;
            }
            let advice = result.err.lines().find_map(|it| it.split_once("access was denied: User:alice needs "));
            let advice = advice.unwrap_or_else(|| panic!("{line}: {}", result.err)).1.to_owned();
            assert!(!granted.contains(&advice), "{line}: {}", result.err);

            let (operations, resource) = advice.rsplit_once(" on the ").unwrap();
            let name = if resource == "cluster" { "" } else { " *" };
            for operation in operations.split([' ', ',']).filter(|word| OPERATIONS.contains(word)) {
                self.administer(&format!("acl add --principal alice --{resource}{name} --operation {operation}"));
            }
            granted.push(advice);
        }
        assert!(!granted.is_empty(), "{line} needs no ACL");
        self.administer("acl remove --principal alice --yes");
    }
}

#[test]
fn a_denial_is_neither_an_outage_nor_health() {
    let secured = Secured::start();
    secured.administer("topic create orders");
    let denial = "access was denied: User:alice needs Describe";

    let status = secured.run("alice", "cluster status");
    assert_eq!((status.status, rows(&status.out)[0][3]), (0, "up"), "{}", status.err);
    assert!(status.err.contains(denial) && status.err.lines().count() == 1, "{}", status.err);

    // Neither waits.
    for resource in ["the cluster", "the topic"] {
        let health = secured.run("alice", "cluster health --wait");
        assert!(health.status == 1 && health.out.contains(&format!("{denial} on {resource}")), "{}", health.out);
        secured.administer("acl add --principal alice --cluster --operation describe");
    }
    secured.administer("acl add --principal alice --topic * --operation describe");
    assert_eq!(secured.run("alice", "cluster health").out, "healthy: 1 node, 1 partition\n");
}

/// A node that seems to have no replicas could otherwise be removed with them.
#[test]
fn commands_for_all_topics_refuse_to_overlook_hidden_ones() {
    let secured = Secured::start();
    secured.administer("topic create orders");
    secured.administer("acl add --principal alice --cluster --operation all");
    for line in ["balance", "drain 1", "remove 1", "replicate 1 --all-topics", "elect-leaders"] {
        let result = secured.run("alice", &format!("cluster {line}"));
        let is_explained = result.err.contains("cannot describe 1 topic") && result.err.contains("User:alice needs");
        assert!(result.status == 1 && is_explained, "{line}: {}", result.err);
    }
}

#[test]
#[ignore = "full tier"]
fn errors_name_the_principal_and_the_operations_that_suffice() {
    let secured = Secured::start();
    secured.administer("topic create orders");
    secured.administer("produce orders");
    for line in [
        "acl list",
        "acl add --principal bob --cluster --operation describe",
        "client list",
        "cluster balance --execute",
        "cluster log-dirs",
        "cluster replicate 1 --topic orders --execute",
        "cluster uncordon 1",
        "config get topic:orders broker:1",
        "config set topic:orders retention.ms=-1",
        "config set broker log.retention.ms=-1",
        "produce orders",
        "consume orders --exit",
        "consume orders --group billing --exit",
        "group describe billing",
        "group reset-offsets billing --topic orders --to earliest --execute",
        "group delete-offsets billing --topic orders",
        "group delete billing",
        "config set group:workers share.auto.offset.reset=earliest",
        "config get group:workers",
        "config set loggers root=info",
        "quota set user:bob producer_byte_rate=1MiB",
        "quota list",
        "quota delete user:bob",
        "cluster elect-leaders --topic orders",
        "topic delete-records orders --before 1 --execute",
        "txn describe --topic orders",
        "user list",
        "user create bob",
        "topic create other",
        "topic describe other",
        "topic alter other --partitions 2 --config retention.ms=-1",
        "topic delete other",
    ] {
        secured.grant_until_success(line, || secured.run("alice", line));
    }
}

#[test]
fn a_migration_names_the_cluster_and_its_principal() {
    let source = Secured::start();
    let target = Secured::start();
    for topic in ["first", "second"] {
        source.administer(&format!("topic create {topic} --config retention.ms=-1"));
        source.administer(&format!("produce {topic}"));
        source.administer(&format!("consume {topic} --group {topic} --exit"));
    }
    source.administer("quota set user:bob producer_byte_rate=1MiB");
    source.administer("config set group:workers share.auto.offset.reset=earliest");
    let migrate = |topic: &str, reader: &str, writer: &str, role: &str| {
        let from = format!("--from {} --from-config {}", source.broker.bootstrap(), source.config(reader));
        let result = target.run(writer, &format!("migrate {from} --topic {topic} --cutover --idle 0.1"));
        assert!(result.status == 0 || result.err.contains(&format!("corelog: {role}: ")), "{}", result.err);
        result
    };

    // Other topics and groups are invisible.
    source.administer("acl add --principal alice --topic * --group * --operation describe");
    target.grant_until_success("migrate to", || migrate("first", "admin", "alice", "target"));
    source.grant_until_success("migrate from", || migrate("second", "alice", "admin", "source"));
}

#[test]
fn a_support_bundle_reports_what_was_denied() {
    let secured = Secured::start();
    let result = secured.run("alice", &format!("support-bundle --output {}", secured.config("bundle.tar.gz")));
    let line = result.err.lines().find(|line| line.contains("acl list: ")).expect(&result.err);
    assert!(result.status == 0 && line.ends_with("denied: User:alice needs Describe on the cluster"), "{line}");
    assert_eq!(line.matches("access was denied").count(), 1, "{line}");
}

#[test]
fn waiting_for_health_ends_at_a_wrong_password() {
    let secured = Secured::start();
    let properties = std::fs::read_to_string(secured.config("alice")).unwrap();
    std::fs::write(secured.config("alice"), properties.replace("s3cret", "wrong")).unwrap();

    let result = secured.run("alice", "cluster health --wait");
    assert!(result.status == 1 && result.out.contains("authentication failed"), "{}", result.out);
}
