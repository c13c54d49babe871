//! A topic that is created while the folder of an older one with its name is still there: another shard, which had that one,
//! has not put it away yet.

use corelog_shard::io::{Disk, Step};
use corelog_shard::types::Durability;

use crate::power_loss::model::config;
use crate::power_loss::world::World;

const JOURNAL_FILE: u64 = 64 << 10;
const FOLDER: &str = "topics/again-0";
/// More than the journal's ring holds.
const BATCHES: usize = 60;

#[test]
fn a_new_topic_waits_until_nobody_else_has_its_folder() {
    let mut world = World::new(config(JOURNAL_FILE, 1 << 20), 1, 14_000);
    world.node.disk.run(Step::CreateDir { path: FOLDER.to_owned(), is_new: true }).unwrap();
    world.create("again", 1, Durability::Fsync, JOURNAL_FILE, None);
    world.settle(&mut |_, _| {});
    let (place, connection) = (world.place().unwrap(), world.node.connect());
    let mut answered = 0;
    let mut waiting = None;
    for _ in 0..BATCHES {
        let batch = world.ledger.batch(10_000, None);
        let pending = world.ledger.produce(&mut world.node, connection, place, batch, None);
        world.node.settle();
        match world.node.reply(connection) {
            Some(reply) => drop(world.ledger.answered(pending, &reply)),
            None => {
                waiting = Some(pending);
                break;
            }
        }
        answered += 1;
    }
    let pending = waiting.expect("what the journal holds cannot leave it");
    assert!(answered > 5, "{answered}");
    assert_eq!(world.node.disk.list(FOLDER).unwrap().len(), 0, "the folder is somebody else's");
    let renamed = "topics/old-0-delete".to_owned();
    world.node.disk.run(Step::Rename { from: FOLDER.to_owned(), to: renamed.clone() }).unwrap();
    world.pass_us(1_000_000);
    world.node.settle();
    let reply = world.node.reply(connection).expect("there is room now");
    world.ledger.answered(pending, &reply);
    assert!(world.node.disk.list(FOLDER).unwrap().len() > 1);
    assert_eq!(world.node.disk.list(&renamed).unwrap().len(), 0);
    assert_eq!(world.node.fatal, None);
}
