//! `redoubt ui`: serves a web page that shows the state of the journals.
//!
//! The page only reads, and it never reads keys or values. All browsers share the same pollers, and no poller runs while no browser asks.

mod answers;
mod api;
mod guard;
mod history;
mod http;
mod poller;
mod status;

use crate::args::Ui;
use crate::failure::Failure;
use crate::{journal_name, output};
use api::Api;
use guard::Guard;
use redoubt_env::files::read_password;
use redoubt_env::{Env, Task};
use std::time::Duration;

/// Serves the page until a signal ends the process.
///
/// # Errors
/// When the named journal does not exist, or [`serve`] fails.
pub(crate) async fn run(env: &Env, args: Ui) -> Result<(), Failure> {
    // The page must also start while the nodes are down.
    if let Some(name) = &args.journals.journal
        && let Ok(list) = crate::connect::client(env, args.journals.nodes())
            .journals(Duration::ZERO)
            .await
    {
        journal_name::check(&list, name)?;
    }
    let address = args.listen.clone();
    let _server = serve(env, args).await?;
    output::line(&format!("The page is at http://{address}/"));
    std::future::pending().await
}

/// Serves the page until the returned task is dropped.
///
/// # Errors
/// When the token is missing or unusable, or the address can't be bound.
pub(crate) async fn serve(env: &Env, args: Ui) -> Result<Task<()>, Failure> {
    let read = |path| read_password(env.files().as_ref(), path).map_err(Failure::at("read", path));
    let token = args.token_file.as_deref().map(read).transpose()?;
    let guard = Guard::new(&args.listen, token, args.allow_host).map_err(Failure::failed)?;
    let guard = guard.with_plaintext(args.allow_plaintext);
    let listener = env.net().listen(&args.listen).await;
    let listener = listener.map_err(|e| Failure::io(format_args!("listen on {}", args.listen), &e))?;
    Ok(http::serve(env, listener, guard, Api::new(env, args.journals)))
}
