//! A broker as container images and orchestrators start it: ports, cluster id, first users and Testcontainers' scripts.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};

use corelog_harness::broker::{ANY_PORT, Broker, Options, http_get, new_work_dir};
use corelog_harness::cluster::Cluster;
use corelog_harness::wait_until;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::broker::{corelog, text};

/// The id in many tutorials. It is not the base64 form of any 16 bytes.
const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qk";

fn run(address: SocketAddr, line: &str) -> Result<String, String> {
    let bootstrap = address.to_string();
    let output = corelog(&line.split(' ').chain(["--bootstrap", &bootstrap]).collect::<Vec<_>>());
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Logs in with SASL, and lists the SCRAM users.
fn users_as(address: SocketAddr, mechanism: &str, user: &str, password: &str) -> Result<Vec<String>, String> {
    let module = if mechanism == "PLAIN" { "plain.PlainLoginModule" } else { "scram.ScramLoginModule" };
    let file = tempfile::NamedTempFile::new().unwrap();
    let properties = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n\
         sasl.jaas.config=org.apache.kafka.common.security.{module} required username=\"{user}\" password=\"{password}\";"
    );
    std::fs::write(&file, properties).unwrap();

    let listed = run(address, &format!("user list --command-config {}", file.path().display()))?;
    Ok(listed.lines().map(|line| line.replace('\t', " ")).collect())
}

fn has_cluster_id(broker: &Broker, id: &str) -> bool {
    broker.stdout().contains(&format!(" cluster {id},"))
        && run(broker.address(), "cluster info --json").unwrap().contains(id)
}

#[test]
fn client_port_refuses_connections_until_the_node_serves() {
    let mut cluster = Cluster::new(2, Cluster::small());
    cluster.spawn(1, cluster.options(1));
    wait_until("the peer port is open", || TcpStream::connect(cluster.peer_address(1)).is_ok());
    assert_eq!(TcpStream::connect(cluster.address(1)).unwrap_err().kind(), ErrorKind::ConnectionRefused);

    cluster.spawn(2, cluster.options(2));
    cluster.wait_ready();
    TcpStream::connect(cluster.address(1)).unwrap();
}

#[test]
fn two_nodes_start_with_the_default_metrics_port() {
    // The harness always passes --metrics, so the arguments are replaced.
    let arguments = "set -- start --listen=127.0.0.1:0 --cores=1 --memory=64M --set=corelog.journal.file.bytes=1048576";
    let nodes = [(); 2].map(|()| Options::new().after(arguments).start());
    assert_ne!(nodes[0].metrics(), nodes[1].metrics());
    for node in &nodes {
        assert!(http_get(node.metrics(), "/healthz").unwrap().contains("200 OK"));
    }

    let taken = Cluster::small().argument("--metrics").argument(&nodes[1].metrics().to_string());
    let failure = taken.try_start(new_work_dir(), ANY_PORT).err().expect("an explicit port is not replaced");
    assert!(failure.stderr.contains("cannot serve /metrics"), "{failure:?}");
}

#[test]
fn cluster_id_is_fixed_at_the_first_start() {
    let mut broker = Cluster::small().environment("CLUSTER_ID", CLUSTER_ID).start();
    assert!(has_cluster_id(&broker, CLUSTER_ID));
    broker.kill();

    broker.change_options(|options| options.environment("CLUSTER_ID", "other"));
    let failure = broker.try_restart().unwrap_err();
    assert!(failure.stderr.contains("inconsistent cluster id"), "{failure:?}");

    broker.change_options(|options| options.without_environment("CLUSTER_ID"));
    broker.restart();
    assert!(has_cluster_id(&broker, CLUSTER_ID));
}

/// Release 0.2.0 ignored the variable.
#[test]
fn random_cluster_id_outlasts_the_variable() {
    let mut broker = Cluster::small().start();
    let id = broker.stdout().split([' ', ',']).nth(3).unwrap().to_owned();
    broker.kill();
    broker.change_options(|options| options.environment("CLUSTER_ID", CLUSTER_ID));
    broker.restart();
    assert!(has_cluster_id(&broker, &id));
    assert!(broker.stderr_when(|log| log.contains("ignoring the cluster id")).contains(&format!("keeps the id {id}")));
}

#[test]
fn node_joins_only_with_the_id_of_the_cluster() {
    let mut cluster = Cluster::start_with(2, Cluster::small().environment("CLUSTER_ID", CLUSTER_ID));
    for (id, expected) in [("other", "inconsistent cluster id"), ("", "give this node the same")] {
        let options = cluster.options(3).environment("CLUSTER_ID", id);
        let failure = options.try_start(new_work_dir(), cluster.address(3)).err().unwrap();
        assert!(failure.stderr.contains(expected), "{failure:?}");
    }
    cluster.add(3);
    assert!((1..=3).all(|id| has_cluster_id(cluster.node(id), CLUSTER_ID)));
}

#[test]
fn bitnami_users_can_log_in() {
    let broker = Cluster::small()
        .set("listeners", "CLIENT://127.0.0.1:0")
        .environment("KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP", "CLIENT:SASL_PLAINTEXT")
        .environment("KAFKA_CFG_INTER_BROKER_LISTENER_NAME", "CLIENT")
        .environment("KAFKA_CLIENT_USERS", "alice,bob")
        .environment("KAFKA_CLIENT_PASSWORDS", "first,second")
        .start();
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        assert_eq!(users_as(broker.address(), mechanism, "alice", "first").unwrap().len(), 4);
        assert_eq!(users_as(broker.address(), mechanism, "bob", "second").unwrap().len(), 4);
        assert!(users_as(broker.address(), mechanism, "bob", "first").is_err());
    }
}

#[test]
fn first_users_come_from_a_controller_or_a_broker() {
    const USERS: &str =
        "SCRAM-SHA-256=[name=alice,password=first],SCRAM-SHA-512=[name=bob,password=second,iterations=8192]";
    for has_users in [1, 2] {
        let mut cluster = Cluster::new(2, Cluster::small().environment("CORELOG_PEER_SECRET", "0123456789abcdef"));
        let broker = |cluster: &Cluster, id| {
            (cluster.options(id).argument("--roles=broker"))
                .set("listeners", &format!("SASL_PLAINTEXT://{}", cluster.address(id)))
                .set("security.inter.broker.protocol", "SASL_PLAINTEXT")
                .set("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512")
        };
        for (id, options) in [(1, cluster.options(1).argument("--roles=controller")), (2, broker(&cluster, 2))] {
            cluster.spawn(id, if id == has_users { options.argument("--add-scram").argument(USERS) } else { options });
        }
        cluster.wait_ready();

        // A later node does not change the users.
        cluster.spawn(3, broker(&cluster, 3).argument("--add-scram").argument(&USERS.replace("second", "third")));
        cluster.node_mut(3).wait_ready();
        let users = users_as(cluster.address(3), "SCRAM-SHA-512", "bob", "second").unwrap();
        assert_eq!(users, ["alice SCRAM-SHA-256 4096", "bob SCRAM-SHA-512 8192"]);
    }
}

/// A process group, which is killed on drop.
struct Container(Child);

impl Drop for Container {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.0.id() as i32), Signal::SIGKILL);
        let _ = self.0.wait();
    }
}

/// Does what a Kafka module of Testcontainers does: it starts a shell that waits for a script, sends the script once the
/// published port is known, and waits for a log line. `steps` are the script's commands besides the advertised listeners.
fn start_as_testcontainers(variables: &[(&str, &str)], shell: &str, steps: &str, awaited: &str) {
    let dir = new_work_dir();
    let path = |name: &str| dir.path().join(name);
    let image = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/image");
    assert!(Command::new("cp").arg("-a").arg(image).arg(path("root")).status().unwrap().success());
    std::fs::create_dir(path("data")).unwrap();

    // There is no network namespace, so the admin port is replaced, and the address is one that no other test binds.
    let script = path("root/etc/kafka/docker/run");
    let status = Command::new("sed").args(["-i", "s/0.0.0.0:9644/off --cores 1/"]).arg(script).status().unwrap();
    assert!(status.success());
    let reserved = TcpListener::bind(ANY_PORT).unwrap();
    let address = SocketAddr::new([127, 2, 0, 1].into(), reserved.local_addr().unwrap().port());

    let binaries = Path::new(env!("CARGO_BIN_EXE_corelog")).parent().unwrap();
    let log = File::create(path("log")).unwrap();
    let starter = path("start.sh").display().to_string();
    let mut command = Command::new(path("root/usr/bin/corelog-entrypoint"));
    command
        .args(["sh", "-c", &format!("while [ ! -f {starter} ]; do sleep 0.1; done; {shell} {starter}")])
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", binaries.display()))
        .env("KAFKA_LOG_DIRS", path("data"))
        .env("KAFKA_CORELOG_MEMORY_BYTES", "67108864")
        .env("KAFKA_CORELOG_JOURNAL_FILE_BYTES", "1048576")
        .env("KAFKA_LISTENERS", format!("PLAINTEXT://{address},BROKER://127.0.0.1:0"))
        .env("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT")
        .env("KAFKA_INTER_BROKER_LISTENER_NAME", "BROKER")
        .env("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "1")
        .env("KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS", "1")
        .env("KAFKA_LOG_FLUSH_INTERVAL_MESSAGES", i64::MAX.to_string())
        .env("KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS", "0")
        .envs(variables.iter().copied())
        .current_dir(path("data"))
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .process_group(0);
    if variables.iter().any(|(name, _)| *name == "KAFKA_PROCESS_ROLES") {
        command.env("KAFKA_LISTENERS", format!("PLAINTEXT://{address},BROKER://127.0.0.1:0,CONTROLLER://:0"));
    }
    let mut container = Container(command.spawn().unwrap());

    let steps = steps.replace("/etc/", &format!("{}/etc/", path("root").display()));
    let advertised = format!("export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://{address},BROKER://localhost:9093");
    std::fs::write(path("partial"), format!("{advertised}\n{steps}\n")).unwrap();
    std::fs::rename(path("partial"), starter).unwrap();
    wait_until("the log has the awaited line", || {
        let log = std::fs::read_to_string(path("log")).unwrap();
        assert!(container.0.try_wait().unwrap().is_none(), "{log}");
        log.contains(awaited)
    });

    TcpStream::connect(address).expect("the broker serves once the line appears");
    std::fs::write(path("input"), "record\n").unwrap();
    run(address, &format!("produce t --file {}", path("input").display())).unwrap();
    assert_eq!(run(address, "consume t --exit").unwrap(), "record\n");
}

const KRAFT: &[(&str, &str)] = &[
    ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw"),
    ("KAFKA_NODE_ID", "1"),
    ("KAFKA_PROCESS_ROLES", "broker,controller"),
    ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
    ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@localhost:9094"),
    ("KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR", "1"),
    ("KAFKA_TRANSACTION_STATE_LOG_MIN_ISR", "1"),
];

const CONFLUENT_STEPS: &str =
    ". /etc/confluent/docker/bash-config\n/etc/confluent/docker/configure\n/etc/confluent/docker/launch";

#[test]
fn testcontainers_for_java() {
    for script in ["/etc/kafka/docker/run", "/etc/confluent/docker/run"] {
        start_as_testcontainers(KRAFT, "bash", script, "Transitioning from RECOVERY to RUNNING");
    }
}

/// These modules add a formatting step to the image's script.
#[test]
fn testcontainers_for_go_and_python() {
    let steps = format!("echo 'kafka-storage format -t id' >> /etc/confluent/docker/configure\n{CONFLUENT_STEPS}");
    start_as_testcontainers(KRAFT, "bash", &steps, "Transitioning from RECOVERY to RUNNING");
    start_as_testcontainers(KRAFT, "sh", &steps, "Kafka Server started");
}

/// By default, the module for Python also starts ZooKeeper, whose configuration lands in the data directory.
#[test]
fn testcontainers_with_zookeeper() {
    let zookeeper = "echo clientPort=2181 > zookeeper.properties\nzookeeper-server-start zookeeper.properties &";
    let steps = format!("{zookeeper}\nexport KAFKA_ZOOKEEPER_CONNECT=localhost:2181\n{CONFLUENT_STEPS}");
    start_as_testcontainers(&[("KAFKA_BROKER_ID", "1")], "sh", &steps, "[KafkaServer id=1] started");
}
