//! The flags of `redoubt ui`.

use super::health::Health;
use redoubt_client::parse_address;
use std::path::PathBuf;

/// The journals to show, and who may see them.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Ui {
    #[command(flatten)]
    pub(crate) journals: Health,
    /// The page's address. Any address other than loopback needs --token-file.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7009", value_parser = parse_address)]
    pub(crate) listen: String,
    /// A file with one line of at least 16 characters. The page asks for this token before it shows anything.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// A host name under which browsers reach the page, other than the host of --listen. You can repeat this flag.
    #[arg(long, value_name = "NAME", requires = "token_file")]
    pub(crate) allow_host: Vec<String>,
    /// Show the page to other hosts, which otherwise get only /metrics. Their browsers then send the token without TLS.
    #[arg(long, requires = "token_file")]
    pub(crate) allow_plaintext: bool,
}
