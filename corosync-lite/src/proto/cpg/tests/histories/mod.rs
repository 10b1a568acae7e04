//! Simulates several nodes with partitions, merges, crashes and aborted exchanges: all must see the
//! same total order.

mod client_model;
mod world;

use proptest::prelude::*;

use world::World;

/// One step of a history. Numbers are taken modulo the number of objects.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// A client connects and joins a group as a process.
    Join { node: u8, name: u8, pid: u8 },
    /// A client leaves, and may join again later.
    Leave { client: u8 },
    /// A client that left joins again.
    Again { client: u8, name: u8 },
    /// A client's connection ends.
    Close { client: u8 },
    /// A client sends a message.
    Mcast { client: u8 },
    /// A client sends the next fragment of a message.
    Part { client: u8 },
    /// A node adds messages to the total order.
    Send { node: u8, count: u8 },
    /// A node delivers messages from the total order.
    Deliver { node: u8, count: u8 },
    /// New configurations: nodes with the same number are in one partition. One node may crash or
    /// come back. `last` determines which messages of others are recovered.
    Configure {
        places: [u8; 4],
        crash: u8,
        last: u8,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let byte = any::<u8>;
    prop_oneof![
        3 => (byte(), byte(), byte()).prop_map(|(node, name, pid)| Step::Join { node, name, pid }),
        1 => byte().prop_map(|client| Step::Leave { client }),
        1 => (byte(), byte()).prop_map(|(client, name)| Step::Again { client, name }),
        1 => byte().prop_map(|client| Step::Close { client }),
        4 => byte().prop_map(|client| Step::Mcast { client }),
        4 => byte().prop_map(|client| Step::Part { client }),
        6 => (byte(), 1u8..5).prop_map(|(node, count)| Step::Send { node, count }),
        8 => (byte(), 1u8..9).prop_map(|(node, count)| Step::Deliver { node, count }),
        3 => (any::<[u8; 4]>(), byte(), byte())
            .prop_map(|(places, crash, last)| Step::Configure { places, crash, last }),
    ]
}

/// Returns `None` if the step names a node or a client, and there is none.
fn take(world: &mut World, step: Step) -> Option<()> {
    match step {
        Step::Join { node, name, pid } => world.join(world.node(node)?, name, pid),
        Step::Leave { client } => world.leave(world.client(client)?),
        Step::Again { client, name } => world.join_again(world.client(client)?, name),
        Step::Close { client } => world.close(world.client(client)?),
        Step::Mcast { client } => world.mcast(world.client(client)?),
        Step::Part { client } => world.part(world.client(client)?),
        Step::Send { node, count } => world.send(world.node(node)?, count),
        Step::Deliver { node, count } => world.deliver_to(world.node(node)?, count.into()),
        Step::Configure {
            places,
            crash,
            last,
        } => world.configure(places, crash, last),
    }
    Some(())
}

fn run(steps: &[Step]) -> World {
    let mut world = World::new();
    for step in steps {
        take(&mut world, *step);
    }
    world.heal();
    world
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn members_see_same_events(steps in prop::collection::vec(step(), 0..120)) {
        run(&steps);
    }
}

/// A new configuration without crashes.
fn configure(places: [u8; 4], last: u8) -> Step {
    let crash = 15;
    Step::Configure {
        places,
        crash,
        last,
    }
}

/// Delivers everything in flight.
fn settle(steps: &mut Vec<Step>) {
    for _ in 0..3 {
        steps.extend((0..4).map(|node| Step::Deliver { node, count: 90 }));
        steps.extend((0..4).map(|node| Step::Send { node, count: 90 }));
    }
}

/// All nodes in one configuration, with a member of one group on each.
fn together() -> Vec<Step> {
    let mut steps = vec![configure([0; 4], 0)];
    settle(&mut steps);
    let (name, pid) = (0, 0);
    steps.extend((0..4).map(|node| Step::Join { node, name, pid }));
    settle(&mut steps);
    steps
}

#[test]
fn members_receive_all_messages() {
    let mut steps = together();
    steps.push(Step::Mcast { client: 0 });
    steps.extend([Step::Part { client: 1 }; 3]);
    settle(&mut steps);
    assert_eq!(run(&steps).messages_delivered(), 8);
}

#[test]
fn messages_reach_only_members_of_configuration() {
    let mut steps = together();
    // The first node is in another partition for a moment, and its member does not know yet.
    steps.push(configure([0, 1, 1, 1], 0));
    steps.push(configure([0; 4], 0));
    // All others complete the exchange. The first node gets the message only after the
    // configuration has ended.
    steps.extend((1..4).map(|node| Step::Deliver { node, count: 90 }));
    steps.push(Step::Mcast { client: 1 });
    steps.push(Step::Send { node: 1, count: 90 });
    steps.push(configure([0, 1, 1, 1], 31));
    settle(&mut steps);
    assert_eq!(run(&steps).messages_delivered(), 3);
}
