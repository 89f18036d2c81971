//! Encodes requests, and decides from their replies which must be repeated. This module is pure.

use crate::client_mode::batch::is_temporary;
use crate::restore::into_live::topology::Redirect;
use bytes::BytesMut;
use redoubt_resp::reply::Value;
use redoubt_resp::stream::encode_command;
use redoubt_shards::{Slots, slot_of};
use std::collections::BTreeMap;

/// Commands that go to one master together. They must be safe to repeat.
pub(crate) struct Request {
    pub(super) slot: u16,
    commands: Vec<BytesMut>,
}

impl Request {
    /// Begins a request to the master of `key`.
    pub(crate) fn about(key: &[u8]) -> Self {
        Request {
            slot: slot_of(key),
            commands: Vec::new(),
        }
    }

    /// Begins a request to the master of `slots`.
    pub(crate) fn to(slots: &Slots) -> Self {
        Request {
            slot: slots.iter().next().unwrap_or_default(),
            commands: Vec::new(),
        }
    }

    pub(crate) fn and(mut self, args: &[&[u8]]) -> Self {
        let mut command = BytesMut::new();
        encode_command(args, &mut command);
        self.commands.push(command);
        self
    }
}

/// The replies to a request. None of them is a redirection or a temporary error.
#[derive(Default)]
pub(crate) struct Answer {
    /// One reply for each command. It is empty until the request is answered.
    pub(crate) replies: Vec<Value>,
    /// Whether an earlier attempt may have been executed.
    pub(crate) is_repeated: bool,
    /// The node that has answered.
    pub(super) address: String,
    /// Where the next attempt goes, instead of the slot's known master.
    pub(super) redirect: Option<Redirect>,
}

impl Answer {
    /// Returns the first error reply.
    pub(crate) fn error(&self) -> Option<&str> {
        self.replies.iter().find_map(Value::as_error)
    }

    pub(super) fn is_asking(&self) -> bool {
        self.redirect.as_ref().is_some_and(|redirect| redirect.is_ask)
    }
}

/// The commands for one node.
#[derive(Default)]
pub(super) struct Pipeline {
    pub(super) bytes: BytesMut,
    /// The index of each reply's request. It is `None` for the reply to an `ASKING`.
    pub(super) owners: Vec<Option<usize>>,
}

impl Pipeline {
    pub(super) fn push(&mut self, index: usize, request: &Request, is_asking: bool) {
        for command in &request.commands {
            if is_asking {
                encode_command(&[b"ASKING"], &mut self.bytes);
                self.owners.push(None);
            }
            self.bytes.extend_from_slice(command);
            self.owners.push(Some(index));
        }
    }
}

/// Gives each request its replies. Returns an error reply if a request must be repeated.
pub(super) fn record(
    address: &str,
    pipeline: &Pipeline,
    replies: Vec<Value>,
    answers: &mut [Answer],
) -> Option<String> {
    let mut by_request = BTreeMap::<usize, Vec<Value>>::new();
    for (owner, reply) in pipeline.owners.iter().zip(replies) {
        if let Some(index) = owner {
            by_request.entry(*index).or_default().push(reply);
        }
    }
    let mut failure = None;
    for (index, replies) in by_request {
        let must_repeat = |error: &&str| is_temporary(error) || Redirect::parse(error, address).is_some();
        let error = replies
            .iter()
            .filter_map(Value::as_error)
            .find(must_repeat)
            .map(str::to_owned);
        let answer = &mut answers[index];
        answer.redirect = error.as_deref().and_then(|error| Redirect::parse(error, address));
        if error.is_none() {
            (answer.replies, answer.address) = (replies, address.to_owned());
        }
        failure = failure.or(error);
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_redirected_or_delayed_request_is_repeated() {
        let mut pipeline = Pipeline::default();
        let request = Request::about(b"k").and(&[b"GET", b"k"]);
        for index in 0..4 {
            pipeline.push(index, &request, index == 0);
        }
        let error = |text: &'static str| Value::Error(text.into());
        let replies = vec![
            Value::Simple("OK".into()),
            Value::Int(1),
            error("ASK 5 b:2"),
            error("TRYAGAIN later"),
            error("BUSYKEY exists"),
        ];
        let mut answers = Vec::from_iter((0..4).map(|_| Answer::default()));
        assert!(record("a:1", &pipeline, replies, &mut answers).is_some());
        assert_eq!(answers[0].replies, [Value::Int(1)]);
        assert!(answers[1].replies.is_empty() && answers[1].is_asking());
        assert!(answers[2].replies.is_empty() && answers[2].redirect.is_none());
        assert_eq!(answers[3].error(), Some("BUSYKEY exists"));
    }
}
