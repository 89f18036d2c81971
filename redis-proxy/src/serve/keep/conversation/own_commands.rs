//! Sends the proxy's own commands on a client's connection, and checks their replies. The client sees neither.

use super::super::scripts::ClientScripts;
use crate::protocol::client_state::Repeated;
use bytes::Bytes;
use std::collections::VecDeque;

/// The proxy needs no more of a reply than the answer about a client's scripts has.
const REPLY_BYTES_MAX: usize = 4096;

/// Commands that the master gets in rounds. A round is sent only after the master has accepted the one before it.
pub(super) struct OwnCommands {
    rounds: VecDeque<Vec<Repeated>>,
    /// For each unanswered command, whether the master must accept it.
    awaited: VecDeque<bool>,
    /// Whether the last command of the current round asks for the client's scripts.
    asks_for_scripts: bool,
    /// The start of the incoming reply.
    reply: Vec<u8>,
    /// The start of each reply, if the commands ask for the ends of streams.
    pub(super) answers: Option<Vec<Vec<u8>>>,
}

impl OwnCommands {
    /// `question` asks for the client's scripts. It joins the first round, and the missing scripts are loaded before the second.
    pub(super) fn new(mut rounds: VecDeque<Vec<Repeated>>, question: Option<Repeated>) -> Self {
        let asks_for_scripts = question.is_some();
        rounds[0].extend(question);
        OwnCommands {
            rounds,
            awaited: VecDeque::new(),
            asks_for_scripts,
            reply: Vec::new(),
            answers: None,
        }
    }

    /// Sends `questions`, and keeps their answers.
    pub(super) fn asking(questions: Vec<Repeated>) -> Self {
        OwnCommands {
            answers: Some(Vec::new()),
            ..Self::new([questions].into(), None)
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.awaited.is_empty() && self.rounds.iter().all(Vec::is_empty)
    }

    /// Returns the bytes of the next round, if it is due.
    pub(super) fn next_round(&mut self) -> Option<Bytes> {
        let round = self.awaited.is_empty().then(|| self.rounds.pop_front())??;
        self.awaited
            .extend(round.iter().map(|command| command.is_required));
        Some(Repeated::pipeline(&round))
    }

    /// Takes a piece of one reply. Returns `None` if the client must be closed.
    pub(super) fn receive(&mut self, piece: &[u8], is_last: bool, scripts: &mut ClientScripts) -> Option<()> {
        let room = REPLY_BYTES_MAX - self.reply.len();
        self.reply.extend_from_slice(&piece[..piece.len().min(room)]);
        if !is_last {
            return Some(());
        }
        let reply = std::mem::take(&mut self.reply);
        if self.awaited.pop_front()? && matches!(reply[0], b'-' | b'!') {
            return None;
        }
        if self.awaited.is_empty() && std::mem::take(&mut self.asks_for_scripts) {
            self.rounds.push_front(scripts.loads(&reply)?);
        }
        if let Some(answers) = &mut self.answers {
            answers.push(reply);
        }
        Some(())
    }
}
