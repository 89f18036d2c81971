//! Asks the old server and its Sentinels about their state. Nothing here changes them.

use crate::args::Running;
use crate::failure::Failure;
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_env::net::tls::{ClientFiles, TlsNet};
use redoubt_proxy::upstream::{Control, Login, Upstream};
use redoubt_resp::info::{Info, parse_info};
use redoubt_resp::reply::Value;
use redoubt_types::HostPort;
use std::io;
use std::sync::Arc;
use std::time::Duration;

pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the server at `address`, with the login and the CA of `running`.
pub(crate) fn upstream(env: &Env, running: &Running, address: &str) -> Result<Upstream, Failure> {
    let read_login =
        |file| Login::from_file(env, running.user.clone(), file).map_err(Failure::at("read", file));
    let login = running.password_file.as_deref().map(read_login);
    let net = running.tls_ca.clone().map(|ca| {
        let files = ClientFiles { ca, identity: None };
        let net = TlsNet::new(env.net().clone(), env.files().clone(), files, None);
        net.map(|net| Arc::new(net) as Arc<dyn Net>)
            .map_err(|e| Failure::failed(format!("--tls-ca: {e}")))
    });
    Ok(Upstream::new(
        address.to_owned(),
        login.transpose()?,
        net.transpose()?,
    ))
}

pub(super) async fn connect(env: &Env, upstream: &Upstream) -> io::Result<Control> {
    Control::connect(env, upstream, REPLY_TIMEOUT).await
}

/// Sends a command. An error reply becomes an error of the kind `PermissionDenied`, as a refused login does.
pub(super) async fn ask(control: &mut Control, words: &[&str]) -> io::Result<Value> {
    let args = Vec::from_iter(words.iter().map(|word| word.as_bytes()));
    let reply = control.call(&args, REPLY_TIMEOUT).await?;
    reply.reject_error(|error| io::Error::new(io::ErrorKind::PermissionDenied, error.to_owned()))
}

/// Like [`ask`], for a reply that is a text.
pub(super) async fn ask_for_text(control: &mut Control, words: &[&str]) -> io::Result<String> {
    let reply = ask(control, words).await?;
    Ok(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned())
}

/// Returns the value of `name` in a list such as `ip=10.0.0.1,port=6379`.
pub(super) fn value_of<'a>(list: &'a str, separator: char, name: &str) -> Option<&'a str> {
    list.split(separator)
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the values of the fields `PREFIX0`, `PREFIX1` and so on.
fn numbered<'a>(info: Info<'a>, prefix: &str) -> Vec<&'a str> {
    Vec::from_iter((0..).map_while(|n: u32| info.get(&format!("{prefix}{n}"))))
}

pub(super) fn is_master(info: &str) -> bool {
    parse_info(info.as_bytes()).get("role") == Some("master")
}

/// Returns the addresses of a master's replicas. An adoption's own link has no port, and is left out.
pub(super) fn replicas(info: &str) -> Vec<String> {
    let address = |line: &str| {
        let port = value_of(line, ',', "port")?
            .parse()
            .ok()
            .filter(|port| *port != 0)?;
        Some(HostPort::new(value_of(line, ',', "ip")?, port).to_string())
    };
    let lines = numbered(parse_info(info.as_bytes()), "slave");
    lines.into_iter().filter_map(address).collect()
}

/// Fails if `info` comes from a Sentinel, and names the masters of that Sentinel.
pub(super) fn refuse_sentinel(address: &str, info: &str) -> Result<(), Failure> {
    let info = parse_info(info.as_bytes());
    if info.get("redis_mode").or(info.get("server_mode")) != Some("sentinel") {
        return Ok(());
    }
    let describe = |line: &str| {
        let (name, master) = (value_of(line, ',', "name")?, value_of(line, ',', "address")?);
        Some(format!(" Its master `{name}` is at {master}."))
    };
    let masters = String::from_iter(numbered(info, "master").into_iter().filter_map(describe));
    Err(Failure::failed(format!(
        "{address} is a Sentinel, which holds no data: give the address of a master.{masters}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentinel_is_refused_with_its_masters() {
        for mode in ["redis_mode", "server_mode"] {
            let info = format!(
                "{mode}:sentinel\r\nmaster0:name=a,status=ok,address=10.0.0.1:6379,slaves=2\r\nmaster1:name=b,address=h:1\r\n"
            );
            let text = refuse_sentinel("s:1", &info).unwrap_err().to_string();
            assert!(
                text.ends_with("`a` is at 10.0.0.1:6379. Its master `b` is at h:1."),
                "{text}"
            );
        }
        assert!(refuse_sentinel("s:1", "redis_mode:standalone\r\n").is_ok());
    }

    #[test]
    fn only_replicas_with_a_port_are_listed() {
        let info = "slave0:ip=10.0.0.9,port=0,state=online\r\nslave1:ip=fd00::2,port=6379,state=online\r\n";
        assert_eq!(replicas(info), ["[fd00::2]:6379"]);
    }
}
