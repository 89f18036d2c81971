use super::*;
use std::sync::mpsc;

const NAME: &str = "node.example:7101";
type LookUpResults = mpsc::Sender<io::Result<Vec<SocketAddr>>>;

/// Returns a name cache whose look-ups block until the test sends their result.
fn names() -> (NameCache, LookUpResults) {
    let (results, received) = mpsc::channel();
    let received = Mutex::new(received);
    let look_up = move |_: &str| received.lock().unwrap().recv().map_err(io::Error::other)?;
    (NameCache::new(Arc::new(look_up)), results)
}

fn host(number: u8) -> Vec<SocketAddr> {
    vec![SocketAddr::from(([127, 0, 0, number], 7101))]
}

/// Runs one whole look-up, which ends with `result`.
async fn look_up(names: &NameCache, results: &LookUpResults, result: io::Result<Vec<SocketAddr>>) {
    let entry = names.entry(NAME);
    entry.send_modify(|name| name.resolved_at = None);
    entry.send_if_modified(|name| names.start_look_up(NAME, name, &entry));
    results.send(result).unwrap();
    let is_done = |name: &NameEntry| name.running_since.is_none();
    entry.subscribe().wait_for(is_done).await.unwrap();
}

#[tokio::test]
async fn a_look_up_outlives_its_callers_and_serves_the_next_caller() {
    let (names, results) = names();
    for _ in 0..2 {
        let resolved = tokio::time::timeout(SLOW_AFTER, names.resolve(NAME)).await;
        assert!(resolved.is_err());
    }
    let result = async { results.send(Ok(host(1))).unwrap() };
    assert!(tokio::join!(biased; names.finish_first_look_ups(), result).0);
    assert!(!names.finish_first_look_ups().await);
    assert_eq!(names.resolve(NAME).await.unwrap(), host(1));
    // The next look-up never ends.
    tokio::time::sleep(REUSE_FOR).await;
    assert_eq!(names.resolve(NAME).await.unwrap(), host(1));
    assert_eq!(names.entry(NAME).borrow().wait_limit(), Some(Duration::ZERO));
}

#[tokio::test]
async fn a_name_keeps_its_last_address_until_a_name_server_says_otherwise() {
    let (names, results) = names();
    let failure = |text: &str| {
        Err(io::Error::other(format!(
            "failed to lookup address information: {text}"
        )))
    };
    look_up(&names, &results, Ok(host(1))).await;
    look_up(&names, &results, failure("Temporary failure in name resolution")).await;
    assert_eq!(names.resolve(NAME).await.unwrap(), host(1));

    look_up(&names, &results, Ok(host(2))).await;
    assert_eq!(names.resolve(NAME).await.unwrap(), host(2));

    look_up(&names, &results, failure(NO_SUCH_NAME[0])).await;
    results.send(failure(NO_SUCH_NAME[0])).unwrap();
    let error = names.resolve(NAME).await.unwrap_err();
    assert!(error.to_string().contains("not known"), "{error}");
}

#[tokio::test]
async fn a_name_is_unresolved_from_its_first_look_up_until_it_has_an_address() {
    let (names, results) = names();
    assert!(!names.is_unresolved(NAME));
    assert!(
        tokio::time::timeout(Duration::ZERO, names.resolve(NAME))
            .await
            .is_err()
    );
    assert!(names.is_unresolved(NAME), "the name server is silent");
    results.send(Err(io::ErrorKind::TimedOut.into())).unwrap();
    assert!(!names.finish_first_look_ups().await);
    assert!(names.is_unresolved(NAME), "the look-up has failed");
    look_up(&names, &results, Ok(host(1))).await;
    look_up(&names, &results, Err(io::ErrorKind::TimedOut.into())).await;
    assert!(!names.is_unresolved(NAME), "the last address is used");
}
