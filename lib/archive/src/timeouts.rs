//! Sets the timeouts of requests to an object store, so that the requests also succeed over a slow connection.
//!
//! One fixed timeout would limit the size of objects and demand a minimum speed. For example, many connections can't carry 16 MiB in 30 s.
//! A download therefore has no time limit as long as bytes keep arriving. An upload has a timeout that grows with its size.

use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use redoubt_env::Env;
use std::io;
use std::time::Duration;

/// The largest request body that does not count as an upload.
const SMALL_BODY_BYTES_MAX: usize = 32 * 1024;

/// An HTTP connector whose timeouts allow for slow connections.
#[derive(Clone, Debug)]
pub(crate) struct TimeoutConnector {
    /// How long the store may stay silent.
    pub(crate) silence_max: Duration,
    /// How long the store may take to accept an upload, in addition to the transfer time.
    pub(crate) upload_grace: Duration,
    /// The slowest supported connection, in bytes per second.
    pub(crate) bytes_per_second_min: usize,
    /// How often the client repeats a failed request.
    pub(crate) retries_max: usize,
}

impl HttpConnector for TimeoutConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connector = ReqwestConnector::default();
        // The HTTP client's read timeout also runs while a request is being sent, so it would abort a long upload. Set the read timeout
        // only for requests with a small body.
        let small_request_options = match options.get_config_value(&ClientConfigKey::ReadTimeout) {
            Some(_) => options.clone(),
            None => options.clone().with_read_timeout(self.silence_max),
        };
        Ok(HttpClient::new(TimeoutService {
            small_requests: connector.connect(&small_request_options)?,
            uploads: connector.connect(options)?,
            timeouts: self.clone(),
        }))
    }
}

#[derive(Debug)]
struct TimeoutService {
    small_requests: HttpClient,
    uploads: HttpClient,
    timeouts: TimeoutConnector,
}

#[tonic::async_trait]
impl HttpService for TimeoutService {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length();
        if bytes <= SMALL_BODY_BYTES_MAX {
            return self.small_requests.execute(request).await;
        }
        let transfer_time = Duration::from_secs_f64(bytes as f64 / self.timeouts.bytes_per_second_min as f64);
        let upload_timeout = self.timeouts.upload_grace + transfer_time;
        let env = Env::real();
        let sent = env.timeout(upload_timeout, self.uploads.execute(request));
        sent.await.unwrap_or_else(|_| {
            let why = format!("the object store did not accept {bytes} bytes within {upload_timeout:?}");
            let error = io::Error::new(io::ErrorKind::TimedOut, why);
            Err(HttpError::new(HttpErrorKind::Timeout, error))
        })
    }
}
