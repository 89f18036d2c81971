use super::*;

const A: List = List(0, 0);
const B: List = List(0, 1);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Adds a write that is acknowledged a second after it begins.
fn write(history: &mut History, list: List, began: u64, position: usize) -> Token {
    let token = history.begin_write(&[list], at(began));
    let (at, positions) = (at(began + 1), vec![position]);
    history.end_write(token, Outcome::Acknowledged { at, positions });
    token
}

fn read(history: &mut History, token: Token, during: Range<u64>) {
    history.note_read(
        A,
        Some(token.to_string().as_bytes()),
        at(during.start)..at(during.end),
    );
}

/// Returns the kind of the error, if list `A` ends as `tokens` and all other lists are empty.
fn verdict(history: &History, tokens: &[Token]) -> String {
    let contents = |list| {
        Vec::from_iter(
            tokens
                .iter()
                .filter(|_| list == A)
                .map(|it| it.to_string().into()),
        )
    };
    let error = history.check(contents, |_| 0).err().unwrap_or_default();
    error.split(':').next().unwrap().to_owned()
}

#[test]
fn acknowledged_writes_must_be_there_once_and_in_their_order() {
    let mut history = History::default();
    let (first, second) = (write(&mut history, A, 0, 1), write(&mut history, A, 2, 2));
    assert_eq!(verdict(&history, &[first, second]), "");
    assert_eq!(verdict(&history, &[first]), "an acknowledged write is lost");
    assert_eq!(
        verdict(&history, &[second, first]),
        "an acknowledged write is lost"
    );
    assert_eq!(verdict(&history, &[first, second, second]), "a write ran twice");
    let foreign = write(&mut History::default(), A, 0, 3);
    assert_eq!(
        verdict(&history, &[first, second, foreign]),
        "a write is in the wrong journal or list"
    );
}

#[test]
fn an_unanswered_write_may_be_lost_unless_a_client_saw_it() {
    let mut history = History::default();
    let token = history.begin_write(&[A], at(0));
    assert_eq!(verdict(&history, &[]), "");
    history.note_message(token.to_string().as_bytes());
    assert_eq!(verdict(&history, &[]), "a client saw a lost write");
    history.messages.clear();
    read(&mut history, token, 1..2);
    assert_eq!(verdict(&history, &[]), "a client saw a lost write");
    assert_eq!(verdict(&history, &[token]), "");
}

#[test]
fn a_read_may_miss_a_write_only_while_they_overlap() {
    let mut history = History::default();
    let tokens = [write(&mut history, A, 0, 1), write(&mut history, A, 2, 2)];
    read(&mut history, tokens[0], 3..9);
    assert_eq!(verdict(&history, &tokens), "");
    read(&mut history, tokens[0], 4..5);
    assert_eq!(verdict(&history, &tokens), "the history is not linearizable");
}

#[test]
fn the_reads_of_a_pipeline_keep_their_order() {
    let mut history = History::default();
    let token = write(&mut history, A, 1, 1);
    let text = token.to_string();
    history.note_reads(A, &[None, Some(text.as_bytes())], at(0)..at(3));
    history.note_read(A, None, at(0)..at(3));
    assert_eq!(verdict(&history, &[token]), "");
    history.note_reads(A, &[Some(text.as_bytes()), None], at(0)..at(3));
    assert_eq!(verdict(&history, &[token]), "a pipeline's reads are out of order");
}

#[test]
fn a_transaction_is_whole_and_a_refused_write_is_absent() {
    let mut history = History::default();
    let transaction = history.begin_write(&[A, B], at(0));
    assert_eq!(
        verdict(&history, &[transaction]),
        "a part of a transaction survives"
    );
    let refused = history.begin_write(&[A], at(0));
    history.end_write(refused, Outcome::Refused("BUSY".to_owned()));
    assert_eq!(verdict(&history, &[]), "");
    assert_eq!(verdict(&history, &[refused]), "a refused write ran");
}
