//! `corelog acl`, and the audit log of a running broker.

use super::cluster::{Cluster, words};

const SETTINGS: [&str; 4] = [
    "--set",
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "--set",
    "allow.everyone.if.no.acl.found=true",
];

#[test]
fn acls_are_added_enforced_listed_and_removed() {
    let mut cluster = Cluster::spawn(&SETTINGS);
    let run = |cluster: &Cluster, command: &str| cluster.run_ok(&words(command)).replace('\t', " ");
    run(&cluster, "topic create orders");
    assert_eq!(
        run(&cluster, "acl add --principal ANONYMOUS --consumer --topic orders --group billing"),
        "Allow User:ANONYMOUS * Read Topic Literal orders\nAllow User:ANONYMOUS * Describe Topic Literal orders\n\
         Allow User:ANONYMOUS * Read Group Literal billing\n"
    );
    let denial = "--principal * --operation alter-configs --prefixed --topic ord --host 10.0.0.0/8";
    let added = run(&cluster, &format!("acl add --deny {denial}"));
    assert_eq!(added, "Deny User:* 10.0.0.0/8 AlterConfigs Topic Prefixed ord\n");

    let refused = cluster.run_with(&["produce", "orders"], b"first\n");
    assert!(refused.status != 0 && refused.err.contains("AUTHORIZATION_FAILED"), "{}", refused.err);
    let denied = "audit: event=denied principal=\"User:ANONYMOUS\" host=127.0.0.1 listener=PLAINTEXT api=Produce \
                  operation=Write resource_type=Topic name=\"orders\"";
    let log = cluster.broker.as_ref().unwrap().0.process.stderr_when(|log| log.contains(denied));
    assert!(log.contains(denied) && log.contains("action=create_acl permission=Deny"), "{log}");

    let dir = cluster.kill();
    cluster.restart(dir, &SETTINGS);
    assert_eq!(run(&cluster, "acl list --topic orders").lines().count(), 3);
    assert_eq!(cluster.json(&words("acl list --deny"))[0]["patternType"], "Prefixed");
    run(&cluster, "acl add --principal User:ANONYMOUS --producer --topic orders");
    cluster.run_ok_with(&["produce", "orders"], b"second\n");
    assert_eq!(run(&cluster, "consume orders --exit"), "second\n");

    cluster.assert_fails(&words(&format!("acl remove {denial}")), 1, "no ACL matches");
    assert_eq!(run(&cluster, &format!("acl remove --deny {denial}")), added);
    cluster.assert_fails(&words("acl remove --principal ANONYMOUS"), 1, "would remove 5 ACLs");
    assert_eq!(run(&cluster, "acl remove --principal ANONYMOUS --yes").lines().count(), 5);
    assert_eq!(run(&cluster, "acl list"), "");

    cluster.assert_fails(&words("acl add --principal a --topic t"), 1, "an ACL needs");
    cluster.assert_fails(&words("acl add --principal a --group g --operation write"), 1, "not an operation on a Group");
    cluster.assert_fails(&words("acl add --principal a --cluster --operation all --host 10.0.0.0/33"), 1, "CIDR");
    run(&cluster, "acl add --principal admin --cluster --operation all");
    cluster.assert_fails(&words("acl list"), 1, "User:ANONYMOUS needs Describe on the cluster");
}

#[test]
fn acl_commands_need_an_authorizer() {
    Cluster::spawn(&[]).assert_fails(&["acl", "list"], 1, "set authorizer.class.name");
}
