//! Configures the scratch server that builds a dataset, and converts the errors of that work.

use crate::args::Scratch;
use crate::failure::Failure;
use crate::timestamp;
use redoubt_client::{ClientError, Reason};
use redoubt_replay::restore::into_live::GiveError;
use redoubt_replay::{MomentError, RestoreError, ScratchConfig};
use std::path::Path;

pub(crate) fn config(scratch: Scratch, dir: &Path) -> ScratchConfig {
    ScratchConfig {
        server: scratch.redis_server,
        modules: scratch.redis_module,
        dir: dir.to_owned(),
    }
}

/// Converts the error for a moment that can't be found, and adds the relevant time.
impl From<MomentError> for Failure {
    fn from(error: MomentError) -> Failure {
        match &error {
            MomentError::Journal(ClientError::Refused {
                reason: Reason::Invalid,
                ..
            }) => Failure::failed(error.to_string()),
            MomentError::Journal(e @ ClientError::Refused { .. }) => {
                Failure::from_client_error("the journal can't be read", e)
            }
            MomentError::Journal(_) => Failure::unavailable(error.to_string()),
            MomentError::BeforeAdoption { captured, .. } | MomentError::BeforeFirstWrite { captured, .. } => {
                Failure::failed(format!("{error} ({})", timestamp::format(*captured)))
            }
            _ => Failure::failed(error.to_string()),
        }
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Failure {
        match error {
            RestoreError::Moment(error) => error.into(),
            RestoreError::Give(error @ GiveError::Lost { .. }) => Failure::unavailable(error.to_string()),
            error if error.is_about_failed_command() => Failure::failed(error.to_string()),
            RestoreError::Scratch(_) => Failure::failed(format!(
                "{error}. The scratch server is the program of --redis-server, and runs in --dir or beside the new file"
            )),
            error => Failure::failed(error.to_string()),
        }
    }
}
