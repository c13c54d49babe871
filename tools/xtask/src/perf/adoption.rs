//! Compares the time of `corelog start --adopt` with that of Kafka's restart on the same directories.

use std::fs::{self, File};
use std::path::Path;
use std::time::Instant;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::launcher::{KAFKA_SEGMENT_BYTES, Launcher, RECORD_BYTES, Server, free_ports};
use crate::error::{Error, Result, parse_count};
use crate::process;
use crate::workspace::Workspace;

pub(crate) const USAGE: &str = "\
Compares the time of `corelog start --adopt` with that of Kafka's restart. Prints a Markdown table.

usage: cargo xtask adoption [--gigabytes N] [--partitions N]     (default: 20 GB in 1,000 partitions)

One Kafka node is filled and stopped cleanly. Each broker then starts on its directory, with those files evicted from the page
cache. The time ends when every partition has reported its end offset. Last, Kafka starts on the export.
CORELOG_BIN names a binary to use instead of a new release build. Logs are kept under target/adoption.";

const TOPIC: &str = "adopted";

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let mut gigabytes = 20;
    let mut partitions = 1000;
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--gigabytes" => gigabytes = parse_count(arguments.next(), USAGE)?,
            "--partitions" => partitions = parse_count(arguments.next(), USAGE)?,
            _ => return Err(Error::Usage(USAGE)),
        }
    }

    let launcher = Launcher::new(workspace, "adoption")?;
    let [port, controller] = free_ports()?;
    let address = format!("127.0.0.1:{port}");
    let settings = launcher.work().join("settings");
    let listeners = format!("listeners=PLAINTEXT://{address},CONTROLLER://127.0.0.1:{controller}");
    fs::write(&settings, format!("{listeners}\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n"))?;

    let mut kafka = workspace.command("tests/clients/kafka.sh");
    kafka.arg(port.to_string()).arg(launcher.work()).env("KAFKA_PROPERTIES", settings);
    kafka.env("KAFKA_HEAP", "2g").env("KAFKA_SEGMENT_BYTES", KAFKA_SEGMENT_BYTES);
    let config = launcher.work().join("server.properties");
    let mut adopt = workspace.command(&launcher.corelog);
    adopt.args(["start", "--adopt", "--metrics", "off", "--config"]).arg(&config);
    let mut export = workspace.command(&launcher.corelog);
    export.args(["export", "--to-kafka", "--config"]).arg(&config);

    let server = launcher.spawn("fill", &mut kafka)?;
    server.wait_until_ready()?;
    let records = gigabytes * 1_000_000_000 / RECORD_BYTES as u64;
    let fill =
        format!("consume --fill {records} --partitions {partitions} --topic {TOPIC} --keep --warm-up 0 --duration 1");
    process::run(launcher.bench(&fill, &address).stdout(File::create(launcher.output.join("bench.log"))?))?;
    let total = launcher.count_offsets(TOPIC, &address)?;
    stop(server.java_child()?, server)?;

    let mut table = String::from("| start | seconds | MB read from disk |\n|---|---:|---:|\n");
    for name in ["kafka", "corelog", "export-and-kafka"] {
        launcher.sync()?;
        evict(&launcher.work().join("data"))?;

        let started = Instant::now();
        if name == "export-and-kafka" {
            process::run(export.stdout(File::create(launcher.output.join("export.log"))?))?;
        }
        let server = launcher.spawn(name, if name == "corelog" { &mut adopt } else { &mut kafka })?;
        server.wait_until_ready()?;
        server.wait_for(|| launcher.count_offsets(TOPIC, &address).ok().filter(|count| *count == total))?;
        let seconds = started.elapsed().as_secs_f64();

        let pid = if name == "corelog" { server.id() } else { server.java_child()? };
        table += &format!("| {name} | {seconds:.2} | {:.0} |\n", bytes_read(pid)? / 1e6);
        stop(pid, server)?;
    }

    print!("{table}");
    Ok(fs::write(launcher.output.join("table.md"), table)?)
}

/// Waits for a clean shutdown. The JVM's exit status is then that of the signal.
fn stop(pid: Pid, server: Server) -> Result<()> {
    nix::sys::signal::kill(pid, Signal::SIGTERM)?;
    let _ = server.wait_for_success();
    Ok(())
}

fn evict(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            evict(&path)?;
        } else {
            posix_fadvise(File::open(path)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        }
    }
    Ok(())
}

fn bytes_read(pid: Pid) -> Result<f64> {
    let counters = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let bytes = counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok());
    bytes.ok_or_else(|| Error::Message("the kernel does not count the bytes that a process reads".to_owned()))
}
