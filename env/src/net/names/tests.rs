use super::*;
use std::sync::mpsc;

const NAME: &str = "node.example:7101";
type Answers = mpsc::Sender<io::Result<Vec<SocketAddr>>>;

/// Returns a name cache whose look-ups block until the test sends their result.
fn names() -> (Names, Answers) {
    let (answers, received) = mpsc::channel();
    let received = Mutex::new(received);
    let look_up = move |_: &str| received.lock().unwrap().recv().map_err(io::Error::other)?;
    (Names::new(Arc::new(look_up)), answers)
}

fn host(number: u8) -> Vec<SocketAddr> {
    vec![SocketAddr::from(([127, 0, 0, number], 7101))]
}

/// Runs one whole look-up, which ends with `answer`.
async fn look_up(names: &Names, answers: &Answers, answer: io::Result<Vec<SocketAddr>>) {
    let entry = names.entry(NAME);
    entry.send_modify(|name| name.answered = None);
    entry.send_if_modified(|name| names.begin(NAME, name, &entry));
    answers.send(answer).unwrap();
    entry
        .subscribe()
        .wait_for(|name| name.running.is_none())
        .await
        .unwrap();
}

#[tokio::test]
async fn a_look_up_outlives_its_callers_and_the_next_caller_gets_its_answer() {
    let (names, answers) = names();
    for _ in 0..2 {
        assert!(tokio::time::timeout(PATIENCE, names.resolve(NAME)).await.is_err());
    }
    let answer = async { answers.send(Ok(host(1))).unwrap() };
    assert!(tokio::join!(biased; names.finish_first_look_ups(), answer).0);
    assert!(!names.finish_first_look_ups().await);
    assert_eq!(names.resolve(NAME).await.unwrap(), host(1));
    // The next look-up never ends.
    tokio::time::sleep(REUSE).await;
    assert_eq!(names.resolve(NAME).await.unwrap(), host(1));
    assert_eq!(names.entry(NAME).borrow().patience(), Some(Duration::ZERO));
}

#[tokio::test]
async fn a_name_keeps_its_last_address_until_a_name_server_says_otherwise() {
    let (names, answers) = names();
    let failure = |text: &str| {
        Err(io::Error::other(format!(
            "failed to lookup address information: {text}"
        )))
    };
    look_up(&names, &answers, Ok(host(1))).await;
    look_up(&names, &answers, failure("Temporary failure in name resolution")).await;
    assert_eq!(names.resolve(NAME).await.unwrap(), host(1));

    look_up(&names, &answers, Ok(host(2))).await;
    assert_eq!(names.resolve(NAME).await.unwrap(), host(2));

    look_up(&names, &answers, failure(NO_SUCH_NAME[0])).await;
    answers.send(failure(NO_SUCH_NAME[0])).unwrap();
    let error = names.resolve(NAME).await.unwrap_err();
    assert!(error.to_string().contains("not known"), "{error}");
}
