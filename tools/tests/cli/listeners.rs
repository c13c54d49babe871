//! A broker process with several named listeners.

use std::net::TcpStream;
use std::time::Duration;

use corelog_harness::broker::{Options, http_get};
use corelog_harness::poll;

use crate::broker::{corelog, text};

/// Runs a command against one listener and returns its standard output.
fn run(address: &str, line: &str) -> String {
    let output = corelog(&line.split(' ').chain(["--bootstrap", address]).collect::<Vec<_>>());
    assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    text(&output.stdout)
}

fn serves_each_listener(backend: &str) {
    let mut broker = Options::new()
        .cores(1)
        .metrics()
        .argument("--memory=128M")
        .environment("CORELOG_IO_BACKEND", backend)
        .set("corelog.journal.file.bytes", "8388608")
        .set("listeners", "INTERNAL://127.0.0.1:0,CONTROLLER://127.0.0.1:0,EXTERNAL://127.0.0.1:0")
        .set("advertised.listeners", "EXTERNAL://localhost:0,INTERNAL://127.0.0.1:0")
        .set("listener.security.protocol.map", "INTERNAL:PLAINTEXT,EXTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT")
        .set("controller.listener.names", "CONTROLLER")
        .set("inter.broker.listener.name", "INTERNAL")
        .start();
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, "record\n").unwrap();
    for cores in [1, 2] {
        if cores > 1 {
            broker.restart_with_cores(cores);
        }
        let internal = broker.bootstrap();
        let ready = broker.stdout();
        let (_, rest) = ready.split_once(&format!("; listeners INTERNAL://{internal},EXTERNAL://")).expect(&ready);
        let external = rest.split(';').next().unwrap();
        for (address, advertised) in [(&*internal, &internal), (external, &external.replace("127.0.0.1", "localhost"))]
        {
            let description = run(address, "cluster info");
            assert!(description.contains(advertised), "{description}");
        }
        run(&internal, &format!("produce t --file {}", input.path().display()));
        assert_eq!(run(external, "consume t --exit"), "record\n".repeat(cores as usize));

        let _connection = TcpStream::connect(external).unwrap();
        let connections = |listener: &str| -> f64 {
            let metrics = http_get(broker.metrics(), "/metrics").unwrap();
            let series = format!("kafka_server_socket_server_metrics_connection_count{{listener=\"{listener}\"");
            let lines = metrics.lines().filter(|line| line.starts_with(&series));
            lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
        };
        poll(Duration::from_secs(20), || (["INTERNAL", "EXTERNAL"].map(connections) == [0.0, 1.0]).then_some(()))
            .expect("connections are counted per listener");
        assert!(broker.stop().success());
    }
}

#[test]
fn on_epoll() {
    serves_each_listener("epoll");
}

#[test]
#[ignore = "needs io_uring"]
fn on_io_uring_needs_io_uring() {
    serves_each_listener("io-uring");
}
