//! Seeded random histories: first faults (safety), then a repaired network (liveness).

use super::ms;
use super::sim::{NetworkConditions, Sim};
use crate::proto::srp::random::Random;
use crate::proto::srp::{Config, Delivery};
use crate::wire::srp::NodeId;

/// Number of histories in a normal run; `SRP_SEED` and `SRP_SEEDS` select others.
const SEEDS: u64 = 150;
/// Number of steps in a history before the network is repaired.
const STEPS: u64 = 150;

fn config(random: &mut Random) -> Config {
    let mut config = Config::with_token(ms(200 + random.below(800)));
    if random.chance(200) {
        config.delivery = Delivery::Safe;
    }
    if random.chance(200) {
        config.send_join = ms(30);
    }
    if random.chance(200) {
        config.window_size = 8;
        config.max_messages = 3;
    }
    if random.chance(200) {
        config.fail_recv_const = 60;
    }
    if random.chance(200) {
        config.heartbeat_failures_allowed = 3;
    }
    config.cancel_token_hold_on_retransmit = random.chance(300);
    config
}

fn conditions(random: &mut Random) -> NetworkConditions {
    let pick = |random: &mut Random, most: u64| {
        if random.chance(500) {
            random.below(most)
        } else {
            0
        }
    };
    NetworkConditions {
        loss: pick(random, 150),
        duplicate: pick(random, 100),
        slow: pick(random, 30),
        replay: pick(random, 20),
        delay_us_max: 50 + random.below(1500),
    }
}

/// Causes a random fault.
fn disturb(sim: &mut Sim, random: &mut Random, id: NodeId) -> Result<(), String> {
    match random.below(10) {
        0 => sim.crash(id),
        1 => sim.leave(id)?,
        2 => sim.stop(id),
        3 | 4 => sim.resume(id)?,
        5 => {
            for side in sim.side.values_mut() {
                *side = u8::from(random.chance(500));
            }
        }
        6 => {
            sim.side.values_mut().for_each(|side| *side = 0);
        }
        7 => sim.conditions = conditions(random),
        _ => sim.start(id)?,
    }
    Ok(())
}

fn heal(sim: &mut Sim) -> Result<(), String> {
    sim.conditions = NetworkConditions::GOOD;
    sim.side.values_mut().for_each(|side| *side = 0);
    for id in sim.ids() {
        sim.resume(id)?;
        sim.start(id)?;
    }
    for _ in 0..600 {
        if sim.is_whole() {
            break;
        }
        sim.run(ms(100))?;
    }
    if !sim.is_whole() {
        return Err("not one ring a minute after all is well".to_string());
    }
    for id in sim.ids() {
        sim.submit(id, 10)?;
    }
    sim.run(ms(5000))?;
    if !sim.is_whole() {
        return Err("the ring does not stay".to_string());
    }
    let lives = Vec::from_iter(sim.nodes.iter().map(|(id, node)| node.process(*id)));
    sim.checker.finish(&lives)
}

fn history(seed: u64, is_verbose: bool) -> (Sim, Result<(), String>) {
    let mut random = Random(seed);
    let node_count = if random.chance(100) {
        16
    } else {
        1 + random.below(6)
    };
    let config = config(&mut random);
    let is_safe = config.delivery == Delivery::Safe;
    let mut sim = Sim::new(random.next(), u32::try_from(node_count).unwrap(), config);
    sim.checker.is_safe = is_safe;
    sim.is_verbose = is_verbose;
    sim.conditions = conditions(&mut random);
    let mut play = || -> Result<(), String> {
        for id in sim.ids() {
            sim.start(id)?;
        }
        let faults = 20 + random.below(200);
        for _ in 0..STEPS {
            let pause = random.below(60);
            sim.run(ms(pause))?;
            let ids = sim.ids();
            let id = ids[usize::try_from(random.below(ids.len() as u64)).unwrap()];
            if random.chance(faults) {
                disturb(&mut sim, &mut random, id)?;
            } else {
                for _ in 0..random.below(12) {
                    sim.submit(id, usize::try_from(random.below(200)).unwrap())?;
                }
            }
        }
        heal(&mut sim)
    };
    let result = play();
    (sim, result)
}

fn must_hold(seed: u64) -> Sim {
    let (sim, result) = history(seed, false);
    if let Err(error) = result {
        // Run it again with a full trace.
        let (sim, _) = history(seed, true);
        let trace: Vec<_> = sim.trace.iter().cloned().collect();
        panic!(
            "seed {seed}: {error}\n{}\n{}",
            trace.join("\n"),
            sim.status()
        );
    }
    assert!(
        sim.queued_max < 20_000,
        "seed {seed}: {} queued",
        sim.queued_max
    );
    sim
}

#[test]
fn histories_keep_virtual_synchrony() {
    let variable = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let first = variable("SRP_SEED").unwrap_or(0);
    for seed in first..first + variable("SRP_SEEDS").unwrap_or(SEEDS) {
        must_hold(seed);
    }
}

#[test]
fn seed_reproduces_history() {
    for seed in [3, 17] {
        assert_eq!(must_hold(seed).digest, must_hold(seed).digest);
    }
}
