//! Kafka configurations of common shapes, without any key of Corelog's, in network namespaces. Each node's firewall admits
//! only the ports of its listeners.
//!
//! A file in `deployments/` has sections for the node ids in their headings. Lines that start with `KAFKA_` are environment
//! variables, and the others properties. Node `N` is `node-N`, and clients use port 9092.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use corelog_client::acls;
use corelog_client::security::Security;
use corelog_tests::crash::mounts;
use corelog_tests::harness::broker::Broker;
use corelog_tests::harness::client::{decode, request_bytes};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::network::Network;
use corelog_tests::harness::{WAIT_MAX, wait_until};
use corelog_wire::acl::{AclBinding, AclOperation, CLUSTER_NAME, PatternType, Permission, ResourceType};
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api::describe_cluster::{BROKER_ENDPOINTS, CONTROLLER_ENDPOINTS, DescribeClusterRequest};
use corelog_wire::api::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};
use corelog_wire::api::metadata::MetadataRequest;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::message::Request;
use tempfile::NamedTempFile;

use crate::discovery::replace_file;
use crate::keys::{Keys, PLAIN_MODULE, SCRAM_MODULE};
use crate::values;

const NODES_MAX: i32 = 5;
const CLIENT_PORT: u16 = 9092;
const OPEN_LISTENER_WARNING: &str = "can ACT AS A NODE";

const COMPOSE_COMBINED: &str = include_str!("deployments/compose-combined.conf");
const COMPOSE_ISOLATED_TLS: &str = include_str!("deployments/compose-isolated-tls.conf");
const OPERATOR: &str = include_str!("deployments/operator.conf");
const CHART: &str = include_str!("deployments/chart.conf");
const PLAYBOOK: &str = include_str!("deployments/playbook.conf");
const SECURING: &str = include_str!("deployments/securing.conf");
const ONE_VOTER: &str = include_str!("deployments/one-voter.conf");

/// The settings of one node. Variables are also listed under the keys that they stand for.
#[derive(Default)]
struct Settings {
    lines: Vec<String>,
    values: BTreeMap<String, String>,
}

impl Settings {
    /// Parses a file of `deployments/` into the settings of each node.
    fn parse(text: &str, keys: &Keys) -> BTreeMap<i32, Self> {
        let text =
            text.replace("{keys}", keys.path()).replace("{plain}", PLAIN_MODULE).replace("{scram}", SCRAM_MODULE);
        let mut nodes: BTreeMap<i32, Self> = BTreeMap::new();
        let mut section: Vec<i32> = Vec::new();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if line.starts_with('[') {
                section = line.trim_matches(['[', ']']).split(' ').map(|id| id.parse().unwrap()).collect();
                continue;
            }
            for id in &section {
                let line = line.replace("{id}", &id.to_string());
                let (key, value) = line.split_once('=').unwrap();
                let key = key.strip_prefix("KAFKA_").map_or(key.to_owned(), |it| it.to_lowercase().replace('_', "."));
                let settings = nodes.entry(*id).or_default();
                settings.values.insert(key, value.to_owned());
                settings.lines.push(line);
            }
        }
        nodes
    }

    /// Returns the port of each listener, by name.
    fn ports(&self) -> BTreeMap<&str, u16> {
        let entries = self.values["listeners"].split(',').map(|entry| entry.split_once("://").unwrap());
        entries.map(|(name, address)| (name, address.rsplit_once(':').unwrap().1.parse().unwrap())).collect()
    }

    fn controller_port(&self) -> u16 {
        self.ports()[self.values["controller.listener.names"].as_str()]
    }

    fn inter_broker_port(&self) -> u16 {
        let name = self.values.get("inter.broker.listener.name").or(self.values.get("security.inter.broker.protocol"));
        self.ports()[name.unwrap().as_str()]
    }
}

struct Deployment {
    nodes: BTreeMap<i32, Broker>,
    settings: BTreeMap<i32, Settings>,
    network: Network,
    keys: Keys,
    /// The security protocol of the client port.
    protocol: &'static str,
    _hosts: NamedTempFile,
}

impl Deployment {
    /// Sets up the network for a file of `deployments/`, without starting a node.
    fn prepare(text: &str, protocol: &'static str) -> Self {
        let keys = Keys::generate();
        let settings = Settings::parse(text, &keys);

        mounts::enter_namespace().unwrap();
        let names: Vec<_> = (1..=NODES_MAX).map(|id| format!("10.0.0.{id} node-{id}\n")).collect();
        let hosts = replace_file("/etc/hosts", &names.concat());
        let network = Network::enter(*settings.keys().last().unwrap());
        for (id, node) in &settings {
            network.admit_only(*id, &node.ports().into_values().collect::<Vec<_>>());
        }
        Self { nodes: BTreeMap::new(), settings, network, keys, protocol, _hosts: hosts }
    }

    /// Starts all nodes, and waits until they are ready.
    fn start(text: &str, protocol: &'static str) -> Self {
        let mut deployment = Self::prepare(text, protocol);
        let ids: Vec<_> = deployment.settings.keys().copied().collect();
        deployment.start_nodes(&ids);
        deployment
    }

    fn start_nodes(&mut self, ids: &[i32]) {
        ids.iter().for_each(|id| self.spawn(*id));
        ids.iter().for_each(|id| self.node(*id).wait_ready());
    }

    /// Starts a node on an empty data directory.
    fn spawn(&mut self, id: i32) {
        let (variables, properties): (Vec<_>, Vec<_>) =
            self.settings[&id].lines.iter().cloned().partition(|line| line.starts_with("KAFKA_"));
        let file = format!("{}/{id}.properties", self.keys.path());
        std::fs::write(&file, properties.join("\n")).unwrap();

        let mut options = Cluster::small().configured_listeners().argument(&format!("--config={file}"));
        for (name, value) in variables.iter().filter_map(|line| line.split_once('=')) {
            options = options.environment(name, value);
        }
        self.nodes.remove(&id);
        self.nodes.insert(id, self.network.place(id, options).spawn(address(id, CLIENT_PORT)));
    }

    fn node(&mut self, id: i32) -> &mut Broker {
        self.nodes.get_mut(&id).unwrap()
    }

    fn with_role(&self, role: &str) -> Vec<i32> {
        self.nodes.keys().copied().filter(|id| self.settings[id].values["process.roles"].contains(role)).collect()
    }

    fn client(&self, node: i32) -> ClusterClient {
        ClusterClient::secured(&address(node, CLIENT_PORT).to_string(), self.keys.client(self.protocol, "admin"))
    }

    /// Waits until some node has logged `text`.
    #[track_caller]
    fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.nodes.values().any(|node| node.stderr().contains(text)));
    }

    /// Checks replication, fail-over and the controller port, whose clients use `controller_protocol`.
    fn exercise(&mut self, controller_protocol: &str) {
        let brokers = self.with_role("broker");
        let controllers = self.with_role("controller");
        let mut client = self.client(brokers[0]);
        client.wait_for_brokers(&brokers);
        client.wait_for_voters(&controllers);

        // Every broker leads one partition, and so both accepts and opens replication connections.
        let count = brokers.len();
        client.create_topic_with_min_isr("t", count as i32, count as i16, count as i16);
        let expected = values("v", 200);
        for partition in 0..count as i32 {
            client.produce("t", partition, &expected);
        }
        for id in &brokers {
            let received = self.network.bytes_from_port(*id, self.settings[id].inter_broker_port());
            assert!(received >= 200_000, "node {id} received {received} bytes from inter-broker listeners");
        }

        let security = self.keys.client(controller_protocol, "admin");
        for id in &controllers {
            check_controller_port(address(*id, self.settings[id].controller_port()), &security, &controllers);
        }

        let victim = brokers[count - 1];
        self.node(victim).kill();
        client.wait_for_brokers(&brokers[..count - 1]);
        self.node(victim).respawn(address(victim, CLIENT_PORT));
        self.node(victim).wait_ready();
        self.client(victim).wait_in_sync("t", count);
        for partition in 0..count as i32 {
            assert!(client.read("t", partition, expected.len()) == expected);
        }

        for (id, node) in &self.nodes {
            assert_eq!(self.network.refused_connections(*id), 0, "connections to other ports of node {id}");
            assert!(!node.stderr().contains(" rejected: "), "node {id} logged a failed handshake");
        }
    }
}

fn address(node: i32, port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node as u8], port))
}

/// Sends one request on a new connection, and returns the response frame.
fn call<'a, R: Request<'a>>(to: SocketAddr, security: &Security, version: i16, request: &R) -> io::Result<Vec<u8>> {
    let socket = TcpStream::connect(to)?;
    socket.set_read_timeout(Some(WAIT_MAX))?;
    let mut stream = security.wrap(socket, "node")?;
    security.authenticate(&mut stream)?;
    stream.write_all(&request_bytes(1, version, request))?;
    stream.flush()?;

    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame)?;
    Ok(frame)
}

/// Returns the error code, the active controller and the listed nodes.
pub(crate) fn describe_cluster(
    to: SocketAddr,
    security: &Security,
    endpoint_type: i8,
) -> (ErrorCode, i32, Vec<String>) {
    let frame = call(to, security, 1, &DescribeClusterRequest { endpoint_type, ..Default::default() }).unwrap();
    let (_, response) = decode::<DescribeClusterRequest<'_>>(&frame, 1).unwrap();
    let nodes = response.brokers.iter().map(|it| format!("{}@{}:{}", it.broker_id, it.host, it.port));
    (response.error_code, response.controller_id, nodes.collect())
}

/// The expectations are the responses of Kafka 4.4.0.
fn check_controller_port(to: SocketAddr, security: &Security, controllers: &[i32]) {
    let frame = call(to, security, 0, &ApiVersionsRequest::default()).unwrap();
    let (_, response) = decode::<ApiVersionsRequest<'_>>(&frame, 0).unwrap();
    let has = |api: ApiKey| response.api_keys.iter().any(|it| it.api_key == api.key());
    assert!(has(ApiKey::DescribeQuorum) && has(ApiKey::CreateAcls) && !has(ApiKey::Produce) && !has(ApiKey::Metadata));
    assert!(call(to, security, 1, &MetadataRequest::default()).is_err(), "Metadata closes the connection");

    let expected: Vec<_> = controllers.iter().map(|id| format!("{id}@node-{id}:{}", to.port())).collect();
    assert_eq!(describe_cluster(to, security, BROKER_ENDPOINTS).0, ErrorCode::MISMATCHED_ENDPOINT_TYPE);
    wait_until("the controllers are listed", || {
        let (error, active, listed) = describe_cluster(to, security, CONTROLLER_ENDPOINTS);
        error.is_none() && controllers.contains(&active) && listed == expected
    });

    let partitions = [PartitionData { partition_index: 0 }];
    let topics = [TopicData { topic_name: "__cluster_metadata", partitions: (&partitions).into() }];
    wait_until("the voters are listed", || {
        let frame = call(to, security, 2, &DescribeQuorumRequest { topics: (&topics).into() }).unwrap();
        let (_, response) = decode::<DescribeQuorumRequest<'_>>(&frame, 2).unwrap();
        let quorum = response.topics.first().and_then(|topic| topic.partitions.first());
        quorum.is_some_and(|it| it.current_voters.iter().map(|voter| voter.replica_id).eq(controllers.iter().copied()))
    });
}

#[test]
#[ignore = "needs root"]
fn compose_with_combined_nodes_needs_root() {
    let mut deployment = Deployment::start(COMPOSE_COMBINED, "PLAINTEXT");
    deployment.exercise("PLAINTEXT");
    assert_eq!(deployment.node(1).stderr().matches(OPEN_LISTENER_WARNING).count(), 2, "one warning per listener");
}

#[test]
#[ignore = "needs root"]
fn compose_with_plaintext_controllers_and_tls_between_brokers_needs_root() {
    let mut deployment = Deployment::start(COMPOSE_ISOLATED_TLS, "SSL");
    deployment.exercise("PLAINTEXT");
    assert!(deployment.node(1).stderr().contains(OPEN_LISTENER_WARNING));
    assert!(!deployment.node(4).stderr().contains(OPEN_LISTENER_WARNING));

    // The brokers reach each other through their inter-broker listeners, so they know that neither has been replaced.
    (1..=3).for_each(|id| deployment.node(id).kill());
    for id in [4, 5] {
        wait_until("the broker keeps its clients", || {
            deployment.node(id).stderr().contains("partitions keep their leaders")
        });
    }
    deployment.client(4).produce("t", 0, &values("w", 1));
}

#[test]
#[ignore = "needs root"]
fn operator_with_mutual_tls_needs_root() {
    let mut deployment = Deployment::start(OPERATOR, "SSL");
    deployment.exercise("SSL");
    assert!(deployment.nodes.values().all(|node| !node.stderr().contains("SECURITY")));

    let alice = deployment.keys.client("SSL", "alice");
    assert_eq!(
        describe_cluster(address(1, 9090), &alice, CONTROLLER_ENDPOINTS).0,
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED
    );

    // A trusted certificate does not suffice to join.
    let line = format!("listener.name.controlplane-9090.ssl.keystore.location={}/alice.pem", deployment.keys.path());
    deployment.settings.get_mut(&5).unwrap().lines.push(line);
    deployment.spawn(5);
    let refusal = "rejected: User:CN=alice lacks ClusterAction";
    for id in [1, 5] {
        wait_until(refusal, || deployment.node(id).stderr().contains(refusal));
    }
    assert!(deployment.node(5).stdout().is_empty());
}

#[test]
#[ignore = "needs root"]
fn chart_with_sasl_plain_needs_root() {
    Deployment::start(CHART, "SASL_PLAINTEXT").exercise("SASL_PLAINTEXT");
}

#[test]
#[ignore = "needs root"]
fn playbook_with_scram_over_tls_needs_root() {
    Deployment::start(PLAYBOOK, "SASL_SSL").exercise("SASL_SSL");
}

#[test]
#[ignore = "needs root"]
fn one_voter_with_oauth_and_a_jaas_file_needs_root() {
    Deployment::start(ONE_VOTER, "SASL_PLAINTEXT").exercise("SASL_PLAINTEXT");
}

#[test]
#[ignore = "needs root"]
fn peer_secret_replaces_sasl_and_limits_anonymous_clients_needs_root() {
    let overrides = "[1 2]
        corelog.peer.secret=the secret of this test
        listener.security.protocol.map=CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
        sasl.mechanism.inter.broker.protocol=GSSAPI";
    let mut deployment = Deployment::start(&format!("{ONE_VOTER}{overrides}"), "SASL_PLAINTEXT");
    deployment.exercise("PLAINTEXT");
    assert!(!deployment.node(1).stderr().contains(OPEN_LISTENER_WARNING));

    let describe_acls = acls::description(&Default::default());
    assert!(call(address(1, 9093), &Security::default(), 1, &describe_acls).is_err());
    deployment.wait_for_log("anonymous clients of a controller listener can only describe the quorum");
}

#[test]
#[ignore = "needs root"]
fn replica_needs_credentials_and_cluster_action_needs_root() {
    let overrides = r#"[1 2]
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        super.users=User:kafka;User:admin
        sasl.mechanism.inter.broker.protocol=PLAIN
        [1]
        listener.name.sasl_plaintext.plain.sasl.jaas.config={plain} username="kafka" password="k" user_alice="a" user_admin="admin-password";"#;
    let mut deployment = Deployment::prepare(&format!("{ONE_VOTER}{overrides}"), "SASL_PLAINTEXT");
    deployment.start_nodes(&[1, 2]);
    let mut client = deployment.client(1);
    client.wait_for_brokers(&[1, 2]);
    client.create_topic_with_min_isr("t", 2, 2, 1);

    // Node 2 keeps its login on the controller listener, and so is a member in each case.
    let login = |password| {
        let options = format!(r#"username="alice" password="{password}" user_kafka="k" user_admin="admin-password""#);
        format!("listener.name.sasl_plaintext.plain.sasl.jaas.config={PLAIN_MODULE} {options};")
    };
    let original = deployment.settings[&2].lines.clone();
    let without_sasl = "listener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT,SASL_PLAINTEXT:PLAINTEXT".to_owned();
    for (line, refusal) in [
        (without_sasl, "the listener does not accept the SASL mechanism ''"),
        (login("wrong"), "SASL authentication failed: wrong password"),
        (login("a"), "User:alice lacks ClusterAction"),
    ] {
        deployment.settings.get_mut(&2).unwrap().lines = [original.as_slice(), &[line]].concat();
        deployment.start_nodes(&[2]);
        wait_until(refusal, || deployment.node(1).stderr().contains(&format!("from 10.0.0.2 rejected: {refusal}")));
        deployment.client(1).wait_for_partitions("t", |partition| partition.isr == [1]);
    }
    for line in [
        r#"event=login principal="User:alice" host=10.0.0.2 listener=peer mechanism="PLAIN""#,
        r#"host=10.0.0.2 listener=peer mechanism="PLAIN" user="alice" reason="wrong password""#,
    ] {
        deployment.node(1).stderr_when(|log| log.contains(line));
    }

    let acl = AclBinding {
        resource_type: ResourceType::Cluster,
        pattern_type: PatternType::Literal,
        name: CLUSTER_NAME.into(),
        principal: "User:alice".into(),
        host: "10.0.0.2".into(),
        operation: AclOperation::ClusterAction,
        permission: Permission::Allow,
    };
    let mut client = deployment.client(1);
    acls::decode_create_acls(&client.0.call(acls::create_acls(vec![acl])).unwrap()).unwrap().unwrap();
    client.wait_in_sync("t", 2);
}

#[test]
#[ignore = "needs root"]
fn controllers_with_scram_users_of_their_own_needs_root() {
    let users = [1, 2, 3].map(|id| format!("SCRAM-SHA-256=[name=n{id},password=p{id}]")).join(",");
    let overrides = format!(
        r#"[1 2]
        listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:SASL_PLAINTEXT
        sasl.mechanism.controller.protocol=SCRAM-SHA-256
        listener.name.controller.sasl.enabled.mechanisms=SCRAM-SHA-256
        listener.name.controller.scram-sha-256.sasl.jaas.config={{scram}} username="n{{id}}" password="p{{id}}";
        corelog.sasl.initial.users={users}"#
    );
    let mut deployment = Deployment::prepare(&format!("{SECURING}{overrides}"), "PLAINTEXT");
    deployment.start_nodes(&[1, 2]);
    deployment.client(1).wait_for_voters(&[1, 2]);
}

/// The step of Kafka's procedure for securing a running cluster in which the brokers differ in their inter-broker listener.
#[test]
#[ignore = "needs root"]
fn inter_broker_listener_changes_one_node_at_a_time_needs_root() {
    let mut deployment = Deployment::start(SECURING, "PLAINTEXT");
    deployment.client(1).wait_for_brokers(&[1, 2, 3]);

    // A combined node, a node that is only a broker, and the last one.
    for id in [1, 3, 2] {
        assert!(deployment.node(id).stop().success());
        let file = format!("{}/{id}.properties", deployment.keys.path());
        let secured = "\nsecurity.inter.broker.protocol=SASL_SSL\nsasl.mechanism.inter.broker.protocol=PLAIN";
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + secured).unwrap();
        deployment.node(id).respawn(address(id, CLIENT_PORT));
        deployment.node(id).wait_ready();

        // Each broker leads a partition that needs both of the others.
        let topic = format!("after-{id}");
        let mut client = deployment.client(id);
        client.wait_for_brokers(&[1, 2, 3]);
        client.create_topic_with_min_isr(&topic, 3, 3, 3);
        for partition in 0..3 {
            client.produce(&topic, partition, &values("v", 200));
        }
        let received = deployment.network.bytes_from_port(id, 9094);
        assert!(received >= 200_000, "node {id} received {received} bytes from SASL_SSL listeners");
    }
}

#[test]
#[ignore = "needs root"]
fn majority_of_the_voters_forms_and_refuses_another_founding_needs_root() {
    let mut deployment = Deployment::prepare(COMPOSE_COMBINED, "PLAINTEXT");
    deployment.start_nodes(&[2, 3]);
    let mut client = deployment.client(2);

    // As in Kafka, a static voter counts before it has started.
    client.wait_for_voters(&[1, 2, 3]);
    client.wait_for_brokers(&[2, 3]);
    client.create_topic("t", 1, 2);
    let expected = values("v", 10);
    client.produce("t", 0, &expected);

    // The late node has the lowest id, and would be the founder.
    deployment.start_nodes(&[1]);
    client.wait_for_brokers(&[1, 2, 3]);

    // A directory of another founding differs in this file, even if it has the same cluster id.
    let node = deployment.node(3);
    assert!(node.stop().success());
    let founding = node.data_dir().join("founding.id");
    let original = std::fs::read(&founding).unwrap();
    std::fs::write(&founding, "1\n").unwrap();
    std::fs::remove_file(node.data_dir().join("founding.id.copy")).unwrap();
    let before = node.copy_data();
    node.respawn(address(3, CLIENT_PORT));
    let failure = node.try_wait_ready().unwrap_err();
    assert!(failure.stderr.contains("founded separately; nothing was deleted"), "{failure:?}");
    let diff =
        std::process::Command::new("diff").arg("-r").arg(before.path().join("data")).arg(node.data_dir()).status();
    assert!(diff.unwrap().success(), "the data directory is unchanged");
    deployment.wait_for_log("rejected: nodes 3 and");

    std::fs::write(&founding, original).unwrap();
    deployment.node(3).respawn(address(3, CLIENT_PORT));
    deployment.node(3).wait_ready();
    client.wait_in_sync("t", 2);
    assert!(client.read("t", 0, expected.len()) == expected);
}
