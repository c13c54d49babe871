//! Configs, disks, the load of all nodes, ACLs, users, quotas and migrations.

use corelog_client::load;

use super::*;
use crate::tls::Certificates;

#[test]
fn configs_show_their_effective_value_and_source() {
    let secret = "org.apache.kafka.common.security.plain.PlainLoginModule required user_a=\"hunter2\";";
    let broker = options().set("log.segment.bytes", "16777216").set("sasl.jaas.config", secret).start();
    run(&broker.bootstrap(), "topic create t --config retention.ms=1d");
    run(&broker.bootstrap(), "config set broker message.max.bytes=2MiB");

    let expected = [
        "retention.ms|86400000 1d|topic",
        "max.message.bytes|2097152 2.0 MiB|all brokers message.max.bytes",
        "segment.bytes|16777216 16.0 MiB|static log.segment.bytes",
    ];
    let changed = get(&broker, "/configs?topic=t&show=Without+defaults").rows("configs");
    assert!(expected.iter().all(|row| changed.contains(&row.to_string())), "{changed:?}");
    assert!(changed[0] == expected[0] && !changed.iter().any(|row| row.ends_with("|default")), "{changed:?}");
    assert_eq!(get(&broker, "/configs?topic=t&filter=cleanup").rows("configs"), ["cleanup.policy|delete|default"]);

    let page = get(&broker, "/configs?node=1");
    assert!(page.rows("configs").contains(&"log.segment.bytes|16777216 16.0 MiB|static".to_owned()), "{page:?}");
    let page = get(&broker, "/configs?node=1&filter=jaas");
    assert!(page.body.contains(">secret<") && !page.body.contains("hunter2"), "{page:?}");
}

#[test]
#[ignore = "full tier"]
fn any_node_shows_the_disks_and_load_of_all() {
    let nodes = Nodes::start_with(2, options());
    let console = nodes.node(1);
    run(&nodes.bootstrap(), "topic create t --partitions 2 --replication-factor 1 --config retention.ms=-1");
    let leaders = get(console, "/topic?name=t").column("partitions", 1);
    let partition = leaders.iter().position(|leader| leader == "2").unwrap().to_string();

    // Only node 2 gets records.
    let cli = Cluster::external(nodes.bootstrap());
    let page = corelog_harness::poll(WAIT_MAX, || {
        cli.run_ok_with(&["produce", "t", "--partition", &partition], &[b'x'; 1_000]);
        Some(get(console, "/"))
            .filter(|page| !page.body.contains("Incomplete") && page.column("nodes", 7)[1] != "0 B/s")
    });
    let page = page.expect("node 2 has no samples");
    let produced = page.column("nodes", 7);
    assert_eq!(produced[0], "0 B/s");
    assert!(page.body.contains("Produced <b>") && !page.body.contains("Produced <b>0 B/s"), "{page:?}");
    assert!(page.column("nodes", 9).iter().all(|used| used.ends_with('%')), "{page:?}");

    let page = get(console, "/node?id=2");
    assert!(page.column("cores", 1)[0].ends_with('%'), "{page:?}");
    let dir = page.rows("log-dirs").remove(0);
    assert!(dir.starts_with('/') && dir.contains("|Online|1|") && !dir.contains('–'), "{dir}");
    assert!(get(console, "/configs?node=2&filter=node.id").rows("configs")[0].starts_with("node.id|2|"));
}

#[test]
fn the_broker_withholds_its_load_without_describe() {
    let broker =
        options().set("authorizer.class.name", AUTHORIZER).set("allow.everyone.if.no.acl.found", "true").start();
    let mut driver = connect(&broker.bootstrap(), ProducerConfig::default());
    let mut load = || load::decode_describe_load(&driver.call(load::describe_load(1, WAIT_MAX)).unwrap()).unwrap();
    wait_until("there is a sample", || !load().samples.is_empty());

    run(&broker.bootstrap(), "acl add --principal alice --operation all --cluster");
    wait_until("the samples are withheld", || load().samples.is_empty());
    assert!(load().shards.is_empty());
    assert_eq!(get(&broker, "/node?id=1").status, 403);
}

#[test]
fn acls_users_and_quotas_are_listed() {
    let broker = options().set("authorizer.class.name", AUTHORIZER).set("super.users", "User:ANONYMOUS").start();
    let cli = Cluster::external(broker.bootstrap());
    let files = Certificates::new(&["broker"]);
    let password = files.write("password", "p");
    cli.run_ok(&["user", "create", ATTACK, "--mechanism", "SCRAM-SHA-512", "--password-file", &password]);
    cli.run_ok(&["acl", "add", "--principal", ATTACK, "--operation", "read", "--group", ATTACK]);
    cli.run_ok(&["quota", "set", &format!("client-id:{ATTACK}"), "request_percentage=12.5"]);
    run(&cli.bootstrap, &format!("user create alice --iterations 8192 --password-file {password}"));
    run(&cli.bootstrap, "acl add --principal alice --deny --operation write --topic logs. --prefixed --host 10.0.0.1");
    run(&cli.bootstrap, "quota set user client-id:backfill consumer_byte_rate=1MiB");

    for path in ["/acls", "/users", "/quotas"] {
        let page = get(&broker, path);
        assert!(page.body.contains(ATTACK_ESCAPED) && !page.body.contains("<img"), "{page:?}");
    }
    let users = get(&broker, "/users?filter=ali");
    assert_eq!(users.rows("users"), ["alice|SCRAM-SHA-256|8,192|ACLs", "alice|SCRAM-SHA-512|8,192|ACLs"]);
    let acls = ["User:alice|Deny|Write|Topic|logs. prefix|10.0.0.1"];
    assert_eq!(get(&broker, "/acls?filter=User%3Aalice").rows("acls"), acls);
    assert_eq!(get(&broker, "/acls?type=Topic").rows("acls"), acls);
    let quotas = get(&broker, "/quotas?sort=-limit").rows("quotas");
    assert_eq!(quotas[0], "user client-id:backfill default|consumer_byte_rate|1.0 MiB/s");
    assert!(quotas[1].ends_with("|request_percentage|12.5%"), "{quotas:?}");
}

#[test]
fn a_migration_is_shown_until_and_after_its_cutover() {
    let source = options().start();
    let target = options().start();
    for name in ["a", "b"] {
        run(&source.bootstrap(), &format!("topic create {name} --partitions 2 --config retention.ms=-1"));
        produce(&source.bootstrap(), name, Compression::None, &[record(60_000, b"1"), record(0, b"2")]);
    }
    run(&target.bootstrap(), "topic create own");
    assert!(get(&target, "/migration").body.contains("No topic comes from a migration"));

    run(&target.bootstrap(), &format!("migrate --from {} --verify", source.bootstrap()));
    run(&target.bootstrap(), &format!("migrate --from {} --cutover --idle 10ms --topic a", source.bootstrap()));
    let page = get(&target, "/migration");
    assert_eq!(page.column("migration", 0), ["b", "a"]);
    assert_eq!(page.column("migration", 1), ["Read-only copy", "Cut over"]);
    assert_eq!(page.column("migration", 4), ["2", "2"]);
    assert_eq!(page.column("migration", 6), ["1970-01-01 00:01:00.000"; 2]);
    for cluster in page.column("migration", 2) {
        assert!(get(&source, "/").body.contains(&format!("Cluster id {cluster}<")), "{cluster}");
    }
    assert_eq!(
        ["a", "b"].map(|it| get(&target, &format!("/topic?name={it}")).body.contains("Read-only")),
        [false, true]
    );
}
