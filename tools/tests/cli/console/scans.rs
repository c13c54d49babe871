//! The search and the live tail.

use super::*;

/// Follows a search as a browser would, until it stops.
pub(crate) fn search(broker: &Broker, parameters: &str) -> Page {
    let mut page = get(broker, &format!("/search?{parameters}"));
    while let Some(url) = page.next_step() {
        page = get(broker, &format!("/search{url}"));
    }
    page
}

/// Loads a step of a tail, and the following ones until it has caught up.
pub(super) fn tail(broker: &Broker, url: &str) -> Page {
    let mut page = get(broker, &format!("/tail{url}"));
    while page.body.contains("Catching up") {
        page = get(broker, &format!("/tail{}", page.next_step().unwrap()));
    }
    page
}

/// Writes lines of the form `KEY=VALUE`. `options` start with the topic.
fn write(broker: &Broker, options: &str, lines: &str) {
    let line = format!("produce {options} -k =");
    Cluster::external(broker.bootstrap()).run_ok_with(&crate::cluster::words(&line), lines.as_bytes());
}

#[test]
fn records_are_found_by_key_value_and_header() {
    let broker = options().start();
    run(&broker.bootstrap(), "topic create t --partitions 3 --config retention.ms=-1");
    produce(&broker.bootstrap(), "t", Compression::None, &[record(0, b"\xffold needle")]);
    write(&broker, "t -p 0", "needle=a\nb=hay\n");
    write(&broker, "t -p 1 -z zstd -H trace=Needle-7", "c=hay\n");
    write(&broker, "t -p 2", "needles=d\ne=a NEEDLE\n");

    for (parameters, expected) in [
        ("text=needle", "0.0 0.1 1.0 2.0 2.1"),
        ("text=needle&in=key", "0.1 2.0"),
        ("text=needle&in=exact-key", "0.1"),
        ("text=needle&in=value", "0.0 2.1"),
        ("text=needle&in=header", "1.0"),
        ("text=trace%3Dneedle-7&in=header", "1.0"),
        ("text=needle&partitions=1-2", "1.0 2.0 2.1"),
        ("text=needle&partitions=0&time=2000-01-01T00:00", "0.1"),
    ] {
        let page = search(&broker, &format!("topic=t&{parameters}"));
        let found: Vec<_> = page.rows("records").iter().map(|row| row[..3].replace('|', ".")).collect();
        assert_eq!(found.join(" "), expected, "{parameters}");
    }
    let page = search(&broker, "topic=t&text=pin");
    assert!(page.body.contains("Matches: 0 · Records searched: 6 · Partitions finished: 3 of 3"), "{page:?}");
    assert!(search(&broker, "topic=t&text=needle&time=2999-01-01T00:00").body.contains("Records searched: 0"));
}

#[test]
fn every_match_is_on_exactly_one_page() {
    let broker = options().start();
    run(&broker.bootstrap(), "topic create t --partitions 3");
    let mut expected = Vec::new();
    for partition in 0..3 {
        let values: Vec<_> =
            (0..60).map(|it| format!("{partition}-{it}-{}", if it % 3 == 0 { "yes" } else { "no" })).collect();
        write(&broker, &format!("t -p {partition}"), &values.iter().map(|it| format!("k={it}\n")).collect::<String>());
        expected.extend(values.into_iter().step_by(3));
    }

    let mut page = search(&broker, "topic=t&text=yes");
    let mut found = page.column("records", 4);
    // The search goes on although its position has been deleted.
    run(&broker.bootstrap(), "topic delete-records t --partition 1 --before 15 --execute");
    while page.body.contains("More matches") {
        page = search(&broker, &page.link("More matches")[1..]);
        found.extend(page.column("records", 4));
    }
    assert_eq!(found, expected);
    assert!(page.body.contains("Matches: 60 · Records searched: 178"), "{page:?}");
}

#[test]
#[ignore = "full tier"]
fn a_long_search_proceeds_in_steps_and_can_be_paused() {
    let broker = options().set("corelog.memory.bytes", "1073741824").start();
    run(&broker.bootstrap(), "topic create t --partitions 2");
    // More than one step reads.
    write(&broker, "t -p 0", &format!("first=\n{}", format!("k={}\n", "x".repeat(500_000)).repeat(280)));
    write(&broker, "t -p 1", "first too=\n");

    let page = get(&broker, "/search?topic=t&text=first&in=key");
    assert!(page.next_step().is_some() && page.body.contains("Partitions finished: 0 of 2"), "{page:?}");
    let paused = get(&broker, &format!("/search{}", page.link("Pause")));
    assert!(paused.next_step().is_none() && paused.body.contains("Paused"), "{paused:?}");

    let finished = search(&broker, &paused.link("Continue")[1..]);
    assert_eq!(finished.column("records", 3), ["first", "first too"]);
    assert!(finished.body.contains("Records searched: 282"), "{finished:?}");
    let unattended = get(&broker, "/search?topic=t&text=first&in=key&step=99");
    assert!(unattended.next_step().is_none() && unattended.body.contains("Paused"), "{unattended:?}");

    // A tail skips records in order to stay close to the end.
    write(&broker, "t -p 0", &format!("{}last=\n", "k=\n".repeat(10_000)));
    let page = tail(&broker, "?topic=t&text=last&in=key&at=0_0");
    assert!(page.body.contains("Not searched") && page.column("records", 1) == ["10281"], "{page:?}");
}

#[test]
fn the_tail_shows_each_new_record_once() {
    let broker = options().start();
    run(&broker.bootstrap(), "topic create t --partitions 2 --config retention.ms=-1");
    let follow = |url: String| tail(&broker, &url);
    let all = get(&broker, "/tail?topic=t");
    let filtered = get(&broker, "/tail?topic=t&text=rare");
    assert!(all.body.contains("Waiting for records"), "{all:?}");

    write(&broker, "t -p 1", "k=a\nk=b\n");
    let all = follow(all.next_step().unwrap());
    produce(&broker.bootstrap(), "t", Compression::None, &[record(0, b"old timestamp")]);
    let all = follow(follow(all.next_step().unwrap()).next_step().unwrap());
    assert_eq!(all.column("records", 4), ["old timestamp", "b", "a"]);

    write(&broker, "t -p 0", &format!("k=rare\n{}", (0..100).map(|it| format!("k={it}\n")).collect::<String>()));
    let paused = follow(all.link("Pause"));
    assert_eq!((paused.rows("records"), paused.next_step()), (all.rows("records"), None));
    let all = follow(paused.link("Continue"));
    assert_eq!(all.column("records", 4), Vec::from_iter((75..100).rev().map(|it| it.to_string())));
    assert!(all.body.contains("New offsets: 104"), "{all:?}");
    assert_eq!(follow(filtered.next_step().unwrap()).column("records", 4), ["rare"]);
    assert_eq!(get(&broker, "/tail?topic=t&step=600").next_step(), None);

    run(&broker.bootstrap(), "topic delete t");
    run(&broker.bootstrap(), "topic create t --partitions 2");
    write(&broker, "t -p 0", "k=anew\n");
    let all = follow(all.next_step().unwrap());
    assert!(all.column("records", 4) == ["anew"] && !all.body.contains("OUT_OF_RANGE"), "{all:?}");
}
