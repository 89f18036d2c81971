//! Decides whether an instance's declaration would expose its data or a password. This module is pure.
//!
//! The operator neither stores nor deploys such a declaration. It refuses only that instance, so that it still looks after all running ones.

use super::Instance;

/// The endings of the directives whose value is a password, such as `tls-key-file-pass`. Modules name their directives in the same way.
const PASSWORD_ENDINGS: [&str; 6] = ["pass", "passwd", "password", "auth", "secret", "token"];

impl Instance {
    /// Returns what the declaration would expose without the user's consent. The text quotes no password.
    pub(crate) fn exposure(&self) -> Option<String> {
        if self.server.secret.is_none() && !self.allow_no_password {
            let why =
                "every client would get in without a password (set `secret`, or `allow-no-password = true`)";
            return Some(why.to_owned());
        }
        let index = self
            .server
            .directives
            .iter()
            .position(|line| has_password(line))?;
        (!self.allow_readable_passwords).then(|| {
            format!(
                "every reader of the operator's journal would see the password in line {} of `config` \
                 (give a user `#SHA256` in place of `>PASSWORD`, or set `allow-readable-passwords = true`)",
                index + 1
            )
        })
    }
}

/// Whether a line of redis.conf has a password in clear text.
fn has_password(line: &str) -> bool {
    let line = line.to_ascii_lowercase().replace(['"', '\''], "");
    let mut words = line.split_whitespace();
    match words.next().unwrap_or_default() {
        "user" => words.any(|rule| rule.starts_with(['>', '<'])),
        name => PASSWORD_ENDINGS.iter().any(|end| name.ends_with(end)),
    }
}
