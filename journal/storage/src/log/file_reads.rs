//! Runs the reads that miss the cache, either in the caller or on a worker.

use super::reader::Reader;
use crate::mutex::lock;
use crate::record::error::ReadError;
use crate::record::model::LogRecord;
use crate::workers::Duty;
use redoubt_env::Env;
use std::io;
use std::sync::{Mutex, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long the files stay open after the last read.
const READER_RESTS_AFTER: Duration = Duration::from_secs(5);

pub(crate) enum FileReads {
    Inline(Mutex<Reader>),
    Queued(mpsc::Sender<ReadJob>, Duty),
}

pub(crate) struct ReadJob {
    start: u64,
    end: u64,
    bytes_max: u64,
    answer: oneshot::Sender<Result<Vec<LogRecord>, ReadError>>,
}

impl FileReads {
    /// Runs the reads on workers, one at a time.
    pub(crate) fn queued(env: &Env, mut reader: Reader) -> io::Result<Self> {
        let (jobs, inbox) = mpsc::channel::<ReadJob>();
        let (duty, env, mut last_read) = (Duty::new(env), env.clone(), env.now());
        duty.assign(move || {
            for job in inbox.try_iter() {
                // The send fails if the caller has stopped waiting.
                drop(job.answer.send(reader.read(job.start, job.end, job.bytes_max)));
                last_read = env.now();
            }
            let until_rest = READER_RESTS_AFTER.checked_sub(env.now().since(last_read));
            if until_rest.is_none() {
                reader.rest();
            }
            until_rest
        })?;
        Ok(FileReads::Queued(jobs, duty))
    }

    /// Reads records from the files with [`Reader::read`].
    pub(crate) async fn read(
        &self,
        start: u64,
        end: u64,
        bytes_max: u64,
    ) -> Result<Vec<LogRecord>, ReadError> {
        let (jobs, duty) = match self {
            FileReads::Inline(reader) => return lock(reader).read(start, end, bytes_max),
            FileReads::Queued(jobs, duty) => (jobs, duty),
        };
        let gone = || ReadError::Io {
            index: start,
            message: "the storage has ended".to_owned(),
        };
        let (answer, answered) = oneshot::channel();
        let job = ReadJob {
            start,
            end,
            bytes_max,
            answer,
        };
        jobs.send(job).map_err(|_| gone())?;
        duty.wake();
        answered.await.map_err(|_| gone())?
    }
}
