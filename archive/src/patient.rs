//! Gives requests to a store as much time as a slow connection needs.
//!
//! One fixed timeout would limit the size of objects and demand a minimum speed: many connections can't carry 16 MiB in 30 s. A download
//! may therefore take any time while bytes keep arriving, and an upload's timeout depends on its size.

use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use redoubt_env::Env;
use std::io;
use std::time::Duration;

/// The largest request body that does not count as an upload.
const ASKING_BYTES_MAX: usize = 32 * 1024;

/// An HTTP connector whose timeouts allow for slow connections.
#[derive(Clone, Debug)]
pub(crate) struct Patient {
    /// How long the store may stay silent.
    pub(crate) answer_max: Duration,
    /// How long the store may take to accept an upload, in addition to the transfer time.
    pub(crate) sending_max: Duration,
    /// The slowest supported connection, in bytes per second.
    pub(crate) line_min: usize,
}

impl HttpConnector for Patient {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connector = ReqwestConnector::default();
        // The HTTP client's read timeout also runs while a request is being sent, so it would abort a long upload. Use it only for requests
        // with a small body.
        let mut asking = options.clone();
        if asking.get_config_value(&ClientConfigKey::ReadTimeout).is_none() {
            asking = asking.with_read_timeout(self.answer_max);
        }
        Ok(HttpClient::new(Timed {
            asking: connector.connect(&asking)?,
            sending: connector.connect(options)?,
            patient: self.clone(),
        }))
    }
}

#[derive(Debug)]
struct Timed {
    asking: HttpClient,
    sending: HttpClient,
    patient: Patient,
}

#[tonic::async_trait]
impl HttpService for Timed {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length();
        if bytes <= ASKING_BYTES_MAX {
            return self.asking.execute(request).await;
        }
        let line_needs = Duration::from_secs_f64(bytes as f64 / self.patient.line_min as f64);
        let sent_within = self.patient.sending_max + line_needs;
        let env = Env::real();
        let sent = env.timeout(sent_within, self.sending.execute(request));
        sent.await.unwrap_or_else(|_| {
            let why = format!("{bytes} bytes were not taken within {sent_within:?}");
            let error = io::Error::new(io::ErrorKind::TimedOut, why);
            Err(HttpError::new(HttpErrorKind::Timeout, error))
        })
    }
}
