//! Timeouts for a mirror's reads.
//!
//! A system call cannot be interrupted, so a read that may block runs on a pool thread while the caller waits
//! with a timeout. After [`Mirror::patience`](crate::Mirror::patience) the other member is asked as well, and
//! the first success is returned. Reads that the page cache can answer never come here (see
//! `File::read_cached`).

use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};

use super::dir::Dir;
use super::stream::Stream;
use crate::sync::{mpsc, unwound};
use crate::types::mirror::{Side, SideFault};

/// A read-only call that either member can answer.
pub(super) type ReadCall<T> = Arc<dyn Fn(&Dir) -> io::Result<T> + Send + Sync>;

type Reply<T> = (Side, io::Result<T>);

impl Stream {
    /// Runs a read on a pool thread. The returned reference is alive until the read has returned.
    fn begin_read<T: Send + 'static>(
        &self,
        member: Side,
        answers: &mpsc::Sender<Reply<T>>,
        read: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Weak<()> {
        let (answers, running) = (answers.clone(), Arc::new(()));
        let is_running = Arc::downgrade(&running);
        self.pool.run(Box::new(move || {
            let answer = unwound(read).flatten();
            drop(running);
            drop(answers.send((member, answer)));
        }));
        is_running
    }

    /// Asks one member, and gives up after the timeout.
    pub(super) fn read_or_give_up<T: Send + 'static>(&self, dir: Arc<Dir>, ask: ReadCall<T>) -> Option<T> {
        let member = dir.member;
        if self.steps_if_replaceable(member).is_none() {
            return ask(&dir).ok();
        } else if self.is_overdue(member) {
            return None;
        }
        let (sender, answers) = mpsc::channel();
        let is_running = self.begin_read(member, &sender, move || ask(&dir));
        answers
            .recv_timeout(self.patience)
            .inspect_err(|_| self.note_overdue(member, is_running))
            .ok()?
            .1
            .ok()
    }

    /// Asks one member, and the other too if it does not answer in time. If the other answers first and the
    /// slow member has completed no call meanwhile, the slow member is taken out of service.
    pub(super) fn read_either<T: Send + 'static>(
        self: &Arc<Self>,
        dir: Arc<Dir>,
        ask: ReadCall<T>,
    ) -> io::Result<T> {
        let slow = dir.member;
        let Some(steps) = self.steps_if_replaceable(slow) else { return ask(&dir) };
        let (sender, answers) = mpsc::channel();
        let asked = ask.clone();
        let is_running = self.begin_read(slow, &sender, move || asked(&dir));
        if let Ok((_, answer)) = answers.recv_timeout(self.patience) {
            return answer;
        }
        self.note_overdue(slow, is_running.clone());
        let (stream, other) = (self.clone(), slow.other());
        self.begin_read(other, &sender, move || {
            ask(&*stream.caught_up(other).ok_or_else(|| io::Error::other("the other member is out"))?)
        });
        let next = || answers.recv().expect("a sender is alive");
        let answer = match next() {
            (member, answer) if member == slow || answer.is_ok() => answer,
            // Usually the file was removed, but the other member may also have lost it.
            (_, Err(e)) if e.kind() == ErrorKind::NotFound => {
                answers.recv_timeout(self.patience).map_or(Err(e), |(_, answer)| answer)
            }
            _ => next().1,
        };
        if is_running.strong_count() > 0 && self.steps_if_replaceable(slow) == Some(steps) {
            self.put_out(slow, SideFault::Stalled);
        }
        answer
    }
}
