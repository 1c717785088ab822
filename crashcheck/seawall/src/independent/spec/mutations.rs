//! Mutations that make a trace invalid.
//!
//! Each breaks one rule of the log, and is applied only where nothing else in the trace compensates for it, so the
//! specification must always reject the result.

use super::event::Event;
use super::translate::SpecTrace;
use crate::random::Random;

/// Mutates a trace, or returns `None` if the mutation does not apply.
type Change = fn(&mut Vec<Event>) -> Option<()>;

/// The mutations, each with its description.
pub(super) const WRONG: [(&str, Change); 7] = [
    ("an acknowledgement comes before the sync of its frame", |events| {
        let (frame, ack) = acknowledged(events)?;
        let moved = events.remove(ack);
        events.insert(frame + 1, moved);
        Some(())
    }),
    ("the only sync between a frame and its acknowledgement is not there", |events| {
        let (frame, ack) = acknowledged(events)?;
        let syncs: Vec<usize> = (frame..ack).filter(|at| matches!(events[*at], Event::Sync(_))).collect();
        let [only] = syncs[..] else { return None };
        events.remove(only);
        Some(())
    }),
    ("two frames change their positions", |events| {
        let mut positions = events.iter_mut().rev().filter_map(|event| match event {
            Event::Frame { again: false, position, .. } => Some(position),
            _ => None,
        });
        let last = positions.next()?;
        let before = positions.next()?;
        std::mem::swap(last, before);
        Some(())
    }),
    ("a mark covers the frame that carries it", |events| {
        let last = events.iter_mut().rev().find_map(|event| match event {
            Event::Frame { again: false, mark, position, .. } => Some((mark, *position)),
            _ => None,
        });
        last.map(|(mark, position)| *mark = position)
    }),
    ("the directory is not synced before a new segment is written", |events| {
        let named = events.iter().rposition(|e| matches!(e, Event::Name { .. }))?;
        let dir = named + events[named..].iter().position(|e| *e == Event::Dir)?;
        events.remove(dir);
        Some(())
    }),
    ("a new segment's start is not synced", |events| {
        let head = events.iter().rposition(|e| matches!(e, Event::Head { .. }))?;
        let sync = head + events[head..].iter().position(|e| matches!(e, Event::Sync(_)))?;
        events.remove(sync);
        Some(())
    }),
    ("an open returns one frame less", |events| {
        let opened = events.iter_mut().rev().find_map(|event| match event {
            Event::Opened(frames) if *frames > 0 => Some(frames),
            _ => None,
        });
        opened.map(|frames| *frames -= 1)
    }),
];

/// A frame and the first acknowledgement that covers it.
fn acknowledged(events: &[Event]) -> Option<(usize, usize)> {
    let written = |at: &usize| matches!(events[*at], Event::Frame { again: false, .. });
    (0..events.len()).rev().filter(written).find_map(|frame| {
        let Event::Frame { position, .. } = events[frame] else { return None };
        let covers = |e: &Event| matches!(e, Event::Ack(upto) if *upto >= position);
        events[frame..].iter().position(covers).map(|ack| (frame, frame + ack))
    })
}

/// Applies a random applicable mutation, and returns its description and the result.
///
/// # Panics
/// If none applies, which cannot happen because every trace has two frames and an open.
pub(super) fn spoil(recording: &SpecTrace, random: &mut Random) -> (&'static str, SpecTrace) {
    let first = random.index(WRONG.len());
    let spoiled = WRONG.iter().cycle().skip(first).take(WRONG.len()).find_map(|(what, change)| {
        let mut wrong = recording.clone();
        change(&mut wrong.events).map(|()| (*what, wrong))
    });
    spoiled.expect("a position can always be swapped")
}
