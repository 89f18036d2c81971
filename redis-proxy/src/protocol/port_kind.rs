//! Tells plain ports from TLS ports.

/// The kind of port at which a client has connected. The client is told the addresses of that kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PortKind {
    Plain,
    #[default]
    Tls,
}
