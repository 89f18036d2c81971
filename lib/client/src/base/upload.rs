//! Uploads a new base from a file to the journal's nodes.

use crate::base::Chunks;
use crate::client::Client;
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use redoubt_env::files::Mode;
use redoubt_env::{Env, RateLimit, blocking};
use redoubt_types::Base;
use redoubt_types::limits::BASE_CHUNK_BYTES;
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The number of chunks that are read ahead.
const CHUNKS_AHEAD: usize = 4;
/// The size of one read from the file.
const READ_BYTES: usize = 64 * 1024;
/// The number of upload attempts before a node is skipped.
const UPLOADS_MAX: u32 = 3;
/// The pause between two attempts.
const UPLOAD_PAUSE: Duration = Duration::from_secs(1);

/// The error when too few nodes accepted a base. Such a base can't be committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("only {holders} of {nodes} nodes stored the base, which is no majority: {why}")]
pub struct NoMajority {
    /// The number of nodes that hold the base.
    pub holders: usize,
    /// The total number of nodes.
    pub nodes: usize,
    /// The errors of the other nodes.
    pub why: String,
}

impl Client {
    /// Uploads the RDB of `base` from `path` to all members at once, or with a `rate` in bytes per second to each in turn. The caller must
    /// then commit the base with [`Client::commit_base`].
    ///
    /// # Errors
    /// When no majority accepts the base. If the caller tries again, each node's upload resumes where it stopped.
    pub async fn upload_base(
        &self,
        base: &Base,
        path: &Path,
        rate: Option<NonZeroU64>,
        mut progress: impl FnMut(String) + Send,
    ) -> Result<(), NoMajority> {
        // A majority of the current members must hold the base. The members may differ from the configured nodes.
        let members = self.members().await;
        let nodes = members.len();
        let holders = &watch::Sender::new(0);
        let mut upload = |(i, node)| {
            let endpoint = self.inner.nodes.endpoint(node);
            match rate {
                Some(_) => progress(format!("uploading the base to node {} of {nodes}", i + 1)),
                None if i == 0 => progress(format!("uploading the base to {nodes} nodes")),
                None => {}
            }
            async move {
                let mut count = holders.subscribe();
                let majority = async move { count.wait_for(|count| count * 2 > nodes).await.is_ok() };
                let uploaded = self.upload_to_node(endpoint, base, path, rate, majority).await;
                match &uploaded {
                    Ok(()) => holders.send_modify(|count| *count += 1),
                    Err(why) => {
                        tracing::warn!(endpoint, base = %base.name, "the upload of the base to a node failed: {why}")
                    }
                }
                uploaded.err()
            }
        };
        let mut errors = Vec::new();
        let members = Vec::from_iter(members.into_iter().enumerate());
        for together in members.chunks(rate.map_or(nodes.max(1), |_| 1)) {
            let uploads = join_all(together.iter().copied().map(&mut upload));
            errors.extend(uploads.await.into_iter().flatten());
        }
        let holders = nodes - errors.len();
        if holders * 2 > nodes {
            return Ok(());
        }
        let why = errors.join("; ");
        Err(NoMajority { holders, nodes, why })
    }

    /// Tries again only until a `majority` has the base. The other nodes then fetch it themselves.
    async fn upload_to_node(
        &self,
        endpoint: &str,
        base: &Base,
        path: &Path,
        rate: Option<NonZeroU64>,
        majority: impl Future,
    ) -> Result<(), String> {
        let (env, mut majority) = (&self.inner.env, pin!(majority));
        let mut why = String::new();
        for attempt in 0..UPLOADS_MAX {
            if attempt > 0 && env.timeout(UPLOAD_PAUSE, &mut majority).await.is_ok() {
                break;
            }
            let open = |from| open(env, path.to_owned(), from, rate);
            match self.put_base(endpoint, base, open).await {
                Ok(()) => return Ok(()),
                Err(e) => why = e.to_string(),
            }
        }
        Err(why)
    }
}

/// Starts a thread that reads the file at `path` in chunks from byte `from`, at most `rate` bytes per second.
fn open(env: &Env, path: PathBuf, from: u64, rate: Option<NonZeroU64>) -> Chunks {
    let (chunks, out) = mpsc::channel(CHUNKS_AHEAD);
    let inner = env.clone();
    let (error_sender, rate_limit) = (chunks.clone(), RateLimit::new(rate, env.now()));
    let started = env.spawn_thread("base-upload", move || {
        if let Err(e) = read(&inner, &path, from, rate_limit, &chunks) {
            // The receiver may be gone.
            blocking::send(&chunks, Err(e));
        }
    });
    if let Err(e) = started {
        let _never_full = error_sender.try_send(Err(e));
    }
    out
}

fn read(
    env: &Env,
    path: &Path,
    from: u64,
    rate_limit: RateLimit,
    out: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    let file = env.files().open(path, Mode::Read)?;
    let mut at = from;
    loop {
        let mut buf = BytesMut::zeroed(BASE_CHUNK_BYTES);
        let mut len = 0;
        while len < buf.len() {
            let end = buf.len().min(len + READ_BYTES);
            match file.read_at(&mut buf[len..end], at + len as u64)? {
                0 => break,
                n => len += n,
            }
        }
        if len == 0 {
            return Ok(());
        }
        buf.truncate(len);
        at += len as u64;
        env.block(rate_limit.delay_for_total(at - from, env.now()));
        if !blocking::send(out, Ok(buf.freeze())) {
            return Ok(());
        }
    }
}
