//! Lives in which a short log receives snapshots over a bad network.

use super::work::config;
use crate::random::Random;
use crate::simulator::life::Life;
use crate::simulator::step::probe::{Delivery, Probe, TransferEvent};
use crate::simulator::step::{Size, Step};

const EVENTS: usize = 40;

pub(super) fn life(seed: u64) -> Life {
    let mut random = Random::new(seed);
    let log = Step::Append { group: 0, entries: random.byte() % 4, size: Size::Small };
    let mut steps = vec![Step::CreateGroup, log, Step::Probe(Probe::Transfer { chunks: random.byte() })];
    let mut previous = TransferEvent::Publish { chunks: 0 };
    for _ in 0..EVENTS {
        // A leader usually offers a snapshot as soon as it has one.
        let is_offered = matches!(previous, TransferEvent::Publish { .. }) && random.below(4) > 0;
        previous = if is_offered { TransferEvent::Offer { age: 0 } } else { event(&mut random) };
        steps.push(Step::Probe(Probe::InTransfer(previous)));
    }
    Life { config: config(0, &[]), steps }
}

fn event(random: &mut Random) -> TransferEvent {
    let number = random.byte();
    let flag = random.below(2) == 0;
    let how = match random.below(14) {
        0 => Delivery::Dropped,
        1..=2 => Delivery::Duplicated,
        3 => Delivery::FlipBit(random.next() as u16),
        4 => Delivery::Truncated(random.next() as u16),
        5 => Delivery::Extended,
        6 => Delivery::Forged,
        _ => Delivery::Intact,
    };
    match random.below(32) {
        0..=1 | 15..=16 => TransferEvent::Publish { chunks: number },
        2 => TransferEvent::PublishOther { chunks: number },
        3 => TransferEvent::RestartSender { power_loss: flag },
        4..=5 => TransferEvent::RestartReceiver { power_loss: flag },
        6 => TransferEvent::Offer { age: number },
        7 => TransferEvent::Fail { call: number % 24, no_space: flag },
        8..=11 => TransferEvent::Offer { age: 0 },
        12..=14 => TransferEvent::Finish,
        _ => TransferEvent::Deliver { nth: number, how },
    }
}
