//! Keeps the names that earlier releases exported. New code must not use them.
//!
//! A module `in_x` holds the old names of the module `x`, which exports them again.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

pub(crate) mod in_files {
    #[deprecated]
    pub use crate::files::is_out_of_space as is_no_room;
}

pub(crate) mod in_net_tls {
    #[deprecated]
    pub use crate::net::tls::{CertificateCheck as Demand, PeerCertificate as Shown};
}

impl crate::Env {
    #[deprecated = "use `notify_service_manager`"]
    pub fn tell_service_manager(&self, state: crate::ServiceState<'_>) {
        self.notify_service_manager(state)
    }
}
