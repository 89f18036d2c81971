//! `redoubt compact --from-master`, `redoubt compact --skip-failed-commands` and `redoubt repair-keys`: mend a journal whose stream does not
//! reproduce the master's data. A replay does the work that needs the servers.

use crate::args::RepairKeys;
use crate::connect::{REQUEST_TIMEOUT, current_client};
use crate::failure::Failure;
use crate::output;
use redoubt_client::{Client, Description, RepairResult, RepairTask, WriterError};
use redoubt_env::Env;
use redoubt_rdb::KeyName;
use redoubt_replay::restore::into_live::rewrite_keys;
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(100);
/// A running replay takes an order within this time, even after an election.
const TAKEN_WITHIN: Duration = Duration::from_secs(15);
/// Each replay checks its findings, and reports them, once a second.
const WITHDRAWN_WITHIN: Duration = Duration::from_secs(3);
/// A client may copy a differing value before it is rewritten. So this many comparisons may name a key again, or only a few keys.
const ROUNDS_MAX: u32 = 10;
/// A comparison names only some thousand keys. A round with this many new keys does not count.
const MANY_KEYS: usize = 1000;
const FROM_MASTER: &str = "run `redoubt compact --from-master`, which keeps all of the master's data";

/// Makes a base without a second witness, and waits at most `timeout` for it.
pub(crate) async fn make_base(
    env: &Env,
    client: &Client,
    task: RepairTask,
    timeout: Duration,
) -> Result<(), Failure> {
    let result = order(env, client, task, timeout).await?;
    result.lines.iter().for_each(|line| output::line(line));
    wait_for_verdict(env, client).await;
    let base = describe(client).await?.base;
    let repair = base.and_then(|base| base.repair());
    let repair = repair.ok_or_else(|| {
        Failure::failed("the replay has reported a base that the journal lacks: run the command again")
    })?;
    let origin = match task {
        RepairTask::BaseFromMaster => "which is the master's own dataset",
        _ => "without the results of the failed commands",
    };
    let text = format!("the journal has a new base at offset {}, {origin}", repair.at);
    output::line_about(client.journal(), &text);
    output::note(
        "  every replica now loads that base. Start each server that has ended, and follow the remaining remedies of `redoubt status`",
    );
    Ok(())
}

/// Writes the master's differing keys to the journal, until a comparison finds no difference.
pub(crate) async fn repair_keys(env: &Env, args: RepairKeys) -> Result<(), Failure> {
    let client = &current_client(env, args.journal).await;
    let journal = describe(client).await?;
    let own = journal
        .writer
        .holder_address
        .and_then(|address| format!("redis://{address}").parse().ok());
    let no_address = || {
        Failure::failed(
            "no serving cell has an address for clients: start a cell, or name its proxy with --into",
        )
    };
    let (net, into) = args.login.apply(env, args.into.or(own).ok_or_else(no_address)?)?;
    let (mut rewritten, mut last, mut rounds) = (BTreeSet::new(), Vec::new(), 0);
    while rounds < ROUNDS_MAX {
        let found = order(env, client, RepairTask::CompareMaster, args.timeout).await?;
        // The next master would have the journal's values, and would pass the comparison.
        if describe(client).await?.lineage.last() != journal.lineage.last() {
            return Err(Failure::failed(
                "another server has become the master meanwhile. If the former master differed, its proxy or replay has saved its dataset, and \
                 `redoubt restore --saved FILE` brings its values back",
            ));
        }
        if !found.master_differs {
            wait_for_verdict(env, client).await;
            let text = format!(
                "the master equals the journal; rewritten keys: {}",
                rewritten.len()
            );
            output::line_about(client.journal(), &text);
            return Ok(());
        }
        if found.keys.is_empty() || found.keys == last {
            let why = found.lines.join("; ");
            return Err(Failure::failed(format!(
                "rewriting keys does not mend this difference ({why}): {FROM_MASTER}"
            )));
        }
        let rewriting = rewrite_keys(env, (net.clone(), &into), &found.keys).await;
        rewriting.map_err(|error| {
            Failure::failed(format!(
                "{error}. Name a proxy and a user with --into and --password-file. That user needs INFO, SELECT, EVAL, DUMP, PEXPIRETIME, RESTORE, SET and DEL. \
                 Or {FROM_MASTER}"
            ))
        })?;
        for (db, key) in &found.keys {
            output::line(&format!("rewrote key {}", KeyName::new(*db, key)));
        }
        let before = rewritten.len();
        rewritten.extend(found.keys.iter().cloned());
        match rewritten.len() - before {
            ..MANY_KEYS => rounds += 1,
            _ => output::note(&format!(
                "  many keys differ, so this may take long. You can also {FROM_MASTER}"
            )),
        }
        last = found.keys;
    }
    Err(Failure::failed(format!(
        "the master still differs after {ROUNDS_MAX} rounds, so a client probably keeps sending a command that is replicated wrongly: change \
         that client, or {FROM_MASTER}"
    )))
}

/// Waits briefly until the replays have withdrawn their findings, so that the next verdict lacks them.
async fn wait_for_verdict(env: &Env, client: &Client) {
    let waiting = async {
        while (client.findings(REQUEST_TIMEOUT).await).is_ok_and(|it| it.is_master_unique) {
            env.sleep(POLL_EVERY).await;
        }
    };
    let _is_late = env.timeout(WITHDRAWN_WITHIN, waiting).await;
}

async fn describe(client: &Client) -> Result<Description, Failure> {
    let described = client.describe(REQUEST_TIMEOUT).await;
    described.map_err(|error| Failure::from_client_error("can't read the journal's state", &error))
}

/// Lets a replay carry out `task`, and prints its progress.
async fn order(
    env: &Env,
    client: &Client,
    task: RepairTask,
    timeout: Duration,
) -> Result<RepairResult, Failure> {
    let (id, began, print) = (env.random_nonzero(), env.now(), output::progress_printer(env));
    let mut taken_at = None;
    loop {
        let state = match client.order_repair((id, task), REQUEST_TIMEOUT).await {
            // The replay goes on during an election.
            Err(WriterError::Unavailable(_)) if taken_at.is_some() => Default::default(),
            state => state?,
        };
        match state.result {
            Some(RepairResult {
                failure: Some(why), ..
            }) => {
                return Err(Failure::failed(format!(
                    "replay {} has failed: {why}",
                    state.replay
                )));
            }
            Some(result) => return Ok(result),
            None if state.replay.is_empty() => {}
            None => {
                taken_at = Some(env.now());
                if !state.progress.is_empty() {
                    print(format!("{}: {}", state.replay, state.progress));
                }
            }
        }
        if taken_at.is_none() && env.now().since(began) > TAKEN_WITHIN {
            return Err(Failure::unavailable(match task {
                RepairTask::SkipFailedCommands => {
                    "no replay can compact: start one with --compact on, and mend the obstacle in `redoubt status`"
                }
                _ => {
                    "no replay reaches a master: start the proxy of the master's cell, and its replay with --compact on. If the master's server \
                     has ended, and a command fails on replicas, run `redoubt compact --skip-failed-commands`"
                }
            }));
        }
        if taken_at.is_some() && env.now().since(began) > timeout {
            let why = format!(
                "the replay has not finished after {timeout:?}, and goes on: `redoubt status` shows the outcome"
            );
            return Err(Failure::unavailable(why));
        }
        env.sleep(POLL_EVERY).await;
    }
}
