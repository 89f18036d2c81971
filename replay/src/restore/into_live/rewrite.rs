//! Makes a master write the present state of some keys to its stream, so that every replica gets that state (H36).

use super::error::GiveError;
use super::router::{Request, Router};
use crate::client_mode::endpoint::Endpoint;
use bytes::Bytes;
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Net};
use redoubt_rdb::KeyName;
use redoubt_resp::rewrite_key::SCRIPT;
use redoubt_types::Db;
use std::sync::Arc;

/// The keys of one pipeline. Other clients may wait for all of them.
const BATCH_KEYS: usize = 32;

/// Writes each of `keys` again through the proxy at `into`, with the value and the expiry time that it has. No client sees a change.
///
/// # Errors
/// When the proxy can't be reached, or refuses a key. The call is safe to repeat.
pub fn rewrite_keys<'a>(
    env: &'a Env,
    (net, into): (Arc<dyn Net>, &'a Endpoint),
    keys: &'a [(Db, Bytes)],
) -> BoxFuture<'a, Result<(), GiveError>> {
    Box::pin(async move {
        let mut router = Router::connect(env, net, into).await?;
        let by_db = keys.chunk_by(|(one, _), (other, _)| one == other);
        for batch in by_db.flat_map(|keys| keys.chunks(BATCH_KEYS)) {
            let rewrite =
                |(_, key): &(Db, Bytes)| Request::about(key).and(&[b"EVAL", SCRIPT.as_bytes(), b"1", key]);
            let answers = router
                .send(batch[0].0, &Vec::from_iter(batch.iter().map(rewrite)))
                .await?;
            for ((db, key), answer) in batch.iter().zip(&answers) {
                router.check(
                    answer,
                    &format!("the script that rewrites key {}", KeyName::new(*db, key)),
                )?;
                router.has_written = true;
            }
        }
        Ok(())
    })
}
