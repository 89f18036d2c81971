//! Opens the Sentinel ports and the ports for stale reads. Each kind has a plain port and a TLS port.

use crate::error::Error;
use crate::protocol::port_kind::PortKind;
use crate::serve::accept::listeners::prepared;
use crate::session::config::Config;
use redoubt_env::Env;
use redoubt_env::net::tls::TlsServer;
use redoubt_env::net::{Listener, Listeners};
use redoubt_security::Role;

/// The listeners whose clients can't write.
pub(crate) struct ReaderPorts {
    /// Each Sentinel listener, with the kind of ports (plain or TLS) that it announces to its clients.
    pub(crate) sentinel: Vec<(Box<dyn Listener>, PortKind)>,
    pub(crate) stale_reads: Option<Box<dyn Listener>>,
}

impl ReaderPorts {
    /// Listens wherever `config` says. `tls` has the certificates of the clients' TLS port.
    pub(crate) async fn open(env: &Env, config: &Config, tls: Option<&TlsServer>) -> Result<Self, Error> {
        let mut sentinel = Vec::new();
        for (address, tls, ports) in [
            (&config.sentinel, None, PortKind::Plain),
            (&config.sentinel_tls_listen, tls, PortKind::Tls),
        ] {
            if let Some(address) = address {
                let listener = listen(env, config, address, tls).await?;
                let (address, tls) = (listener.local_addr(), tls.is_some());
                tracing::info!(address, tls, "listening for Sentinel clients");
                sentinel.push((listener, ports));
            }
        }
        let mut stale_reads = Vec::new();
        for (address, tls) in [(&config.stale_reads, None), (&config.stale_reads_tls_listen, tls)] {
            if let Some(address) = address {
                let listener = listen(env, config, address, tls).await?;
                let (address, tls) = (listener.local_addr(), tls.is_some());
                tracing::info!(
                    address,
                    tls,
                    "listening for stale reads, which this cell answers while it is a standby"
                );
                stale_reads.push(listener);
            }
        }
        let stale_reads = (!stale_reads.is_empty()).then(|| Box::new(Listeners::new(stale_reads)) as _);
        Ok(ReaderPorts {
            sentinel,
            stale_reads,
        })
    }
}

async fn listen(
    env: &Env,
    config: &Config,
    address: &str,
    tls: Option<&TlsServer>,
) -> Result<Box<dyn Listener>, Error> {
    let failed = |source| Error::listen(address, source);
    let listener = env.net().listen(address).await.map_err(failed)?;
    prepared(env, config, listener, false, tls, Role::Reader).map_err(failed)
}
