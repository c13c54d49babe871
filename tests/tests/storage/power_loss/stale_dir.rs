//! Recreating a topic while another shard has not yet removed the old partition directory.

use corelog_base::io::{Disk, Step};
use corelog_base::types::Durability;

use crate::power_loss::model::config;
use crate::power_loss::world::World;

const JOURNAL_FILE: u64 = 64 << 10;
const DIR: &str = "topics/again-0";
/// Exceeds the journal's capacity.
const BATCHES: usize = 60;

#[test]
fn write_back_waits_for_stale_directory() {
    let mut world = World::new(config(JOURNAL_FILE, 1 << 20), 1, 14_000);
    world.node.disk.run(Step::CreateDir { path: DIR.to_owned(), is_new: true }).unwrap();
    world.create("again", 1, Durability::Fsync, JOURNAL_FILE, None);
    world.run_until_idle(&mut |_, _| {});
    let target = world.random_partition().unwrap();
    let connection = world.node.connect();
    let mut acknowledged = 0;
    let mut waiting = None;
    for _ in 0..BATCHES {
        let batch = world.model.batch(10_000, None);
        let pending = world.model.produce(&mut world.node, connection, target, batch, None);
        world.node.run_until_idle();
        match world.node.reply(connection) {
            Some(reply) => drop(world.model.handle_response(pending, &reply)),
            None => {
                waiting = Some(pending);
                break;
            }
        }
        acknowledged += 1;
    }
    let pending = waiting.expect("the journal fills up without write-back");
    assert!(acknowledged > 5, "{acknowledged}");
    assert_eq!(world.node.disk.list(DIR).unwrap().len(), 0, "wrote to the stale directory");
    let renamed = "topics/old-0-delete".to_owned();
    world.node.disk.run(Step::Rename { from: DIR.to_owned(), to: renamed.clone() }).unwrap();
    world.advance_time_us(1_000_000);
    world.node.run_until_idle();
    let reply = world.node.reply(connection).expect("the producer is unblocked");
    world.model.handle_response(pending, &reply);
    assert!(world.node.disk.list(DIR).unwrap().len() > 1);
    assert_eq!(world.node.disk.list(&renamed).unwrap().len(), 0);
    assert_eq!(world.node.fatal, None);
}
