//! Client commands under broker outages and blocked or closed pipes.

use super::*;

/// Streams the lines of a child's stderr.
fn errors_of(child: &mut std::process::Child) -> impl Iterator<Item = String> + use<> {
    BufReader::new(child.stderr.take().unwrap()).lines().map(|line| line.unwrap())
}

#[test]
fn consume_warns_and_resumes_after_outage() {
    let mut cluster = Cluster::spawn(&[]);
    let topic = unique_name("outage");
    cluster.run_ok(&["topic", "create", &topic]);
    cluster.run_ok_with(&["produce", &topic], b"one\n");
    let mut command = cluster.command(&["consume", &topic]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(out.next().unwrap().unwrap(), "one");
    cluster.run_ok(&["topic", "alter", &topic, "--partitions", "2"]);
    let dir = cluster.kill();
    let result = errors_of(&mut child).next().unwrap();
    let expected_text =
        format!("corelog: partition 0 of topic {topic} cannot be read: broker 1 at {}: ", cluster.bootstrap);
    assert!(result.starts_with(&expected_text) && result.ends_with("; still trying"), "{result}");
    cluster.restart(dir, &[]);
    cluster.run_ok_with(&["produce", &topic, "--partition", "1"], b"two\n");
    assert_eq!(out.next().unwrap().unwrap(), "two", "the new partition should be consumed");
    child.kill().unwrap();
    wait_for_exit(&mut child);
}

#[test]
fn consume_does_not_repeat_after_truncation() {
    let mut cluster = Cluster::spawn(&[]);
    let topic = unique_name("lost");
    cluster.run_ok(&["topic", "create", &topic]);
    cluster.run_ok_with(&["produce", &topic], b"one\n");
    let dir = cluster.kill();
    let older = tempfile::tempdir().unwrap();
    let copied = Command::new("cp").arg("-r").arg(dir.path().join("data")).arg(older.path()).status().unwrap();
    assert!(copied.success());
    cluster.restart(dir, &[]);
    cluster.run_ok_with(&["produce", &topic], b"two\nthree\n");
    let mut command = cluster.command(&["consume", &topic]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines().map(|line| line.unwrap());
    assert!(out.by_ref().take(3).eq(["one", "two", "three"]));
    drop(cluster.kill());
    cluster.restart(older, &[]);
    let expected_text = format!("partition 0 of topic {topic} was truncated below offset 3; resuming at 1");
    // A stall warning may come first.
    assert!(errors_of(&mut child).take(2).any(|result| result == format!("corelog: {expected_text}")));
    cluster.run_ok_with(&["produce", &topic], b"new\n");
    assert_eq!(out.next().unwrap(), "new");
    child.kill().unwrap();
    wait_for_exit(&mut child);
}

#[test]
fn unreachable_advertised_address_error() {
    let mut cluster = Cluster::spawn(&[]);
    let topic = unique_name("nowhere");
    cluster.run_ok(&["topic", "create", &topic]);
    let dir = cluster.kill();
    cluster.restart(dir, &["--advertise", "127.0.0.1:1"]);
    cluster.assert_fails(&["consume", &topic, "--exit", "--timeout", "5"], 1, "127.0.0.1:1: connection refused");
    let result = cluster.run(&["topic", "describe", &topic, "--timeout", "5"]);
    assert_eq!((result.status, result.out.trim_end().ends_with("\t-\t-")), (0, true), "{}", result.out);
    let expected_text = format!("corelog: cannot list offsets of topic {topic}: ");
    assert!(
        result.err.starts_with(&expected_text) && result.err.contains("127.0.0.1:1: connection refused"),
        "{}",
        result.err
    );
}

#[test]
fn consume_exit_fails_if_topic_is_deleted() {
    let cluster = Cluster::start();
    let topic = unique_name("deleted");
    cluster.run_ok(&["topic", "create", &topic]);
    // More than the pipe and the client can buffer.
    let lines: String = (0..100_000).map(|line| format!("{line:0>100}\n")).collect();
    cluster.run_ok_with(&["produce", &topic], lines.as_bytes());
    let mut command = cluster.command(&["consume", &topic, "--exit", "--timeout", "5"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(out.next().unwrap().unwrap().ends_with("00"));
    cluster.run_ok(&["topic", "delete", &topic]);
    assert!(out.count() < 99_999);
    assert_eq!(wait_for_exit(&mut child).code(), Some(1));
    let result = errors_of(&mut child).find(|line| !line.ends_with("still trying")).unwrap();
    assert!(result.starts_with(&format!("corelog: topic {topic} no longer exists; timed out after 5s")), "{result}");
}

#[test]
fn idle_consume_detects_closed_pipe() {
    let cluster = Cluster::start();
    let topic = unique_name("quiet");
    let group = unique_name("quiet");
    cluster.run_ok(&["topic", "create", &topic]);
    cluster.run_ok_with(&["produce", &topic], b"one\n");
    for more in [&[][..], &["--group", &group]] {
        let mut command = cluster.command(&[&["consume", topic.as_str()], more].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut first = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut first).unwrap();
        assert_eq!(first, "one\n");
        assert_eq!(wait_for_exit(&mut child).code(), Some(0));
        assert_eq!(errors_of(&mut child).next(), None);
    }
}

#[test]
fn member_with_blocked_stdout_rebalances() {
    let cluster = Cluster::start();
    let topic = unique_name("slow");
    let group = unique_name("slow");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "2"]);
    fill(&cluster, &topic, 2, 50_000);
    let mut command = cluster.command(&["consume", &topic, "--group", &group]);
    let mut slow = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(slow.stdout.take().unwrap());
    out.read_line(&mut String::new()).unwrap();
    // The blocked member must rejoin well before its 45-second session expires.
    let began = Instant::now();
    let read = cluster.run_ok(&["consume", &topic, "--group", &group, "--exit"]);
    assert!(read.lines().count() > 10_000);
    assert!(began.elapsed() < Duration::from_secs(40), "{:?}", began.elapsed());
    kill(Pid::from_raw(slow.id() as i32), Signal::SIGINT).unwrap();
    assert_eq!(wait_for_exit(&mut slow).code(), Some(0));
    let described = cluster.json(&["group", "describe", &group]);
    assert_eq!(described["state"], "Empty", "the member should have left");
}

#[test]
fn second_interrupt_aborts_stalled_produce() {
    let cluster = Cluster::spawn(&[]);
    let (broker, _) = cluster.broker.as_ref().unwrap();
    let topic = unique_name("hung");
    cluster.run_ok(&["topic", "create", &topic]);
    let broker = Pid::from_raw(broker.process.process_id() as i32);
    let mut command = cluster.command(&["produce", &topic]);
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"one\n").unwrap();
    assert_eq!(cluster.run_ok(&["consume", &topic, "--count", "1"]), "one\n");
    kill(broker, Signal::SIGSTOP).unwrap();
    let (written, writing) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let lines = [[b'x'; 99].as_slice(), b"\n"].concat().repeat(1_000);
        while stdin.write_all(&lines).is_ok() && written.send(()).is_ok() {}
    });
    // Wait until the producer buffer, the input queue and the pipe are all full.
    while writing.recv_timeout(Duration::from_secs(1)).is_ok() {}
    corelog_harness::wait_until("the command exits", || {
        kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
        child.try_wait().unwrap().is_some()
    });
    assert_eq!(child.wait().unwrap().code(), Some(130));
    kill(broker, Signal::SIGCONT).unwrap();
}
