//! Reads the lines that all servers must share: `databases`, `rename-command` and `loadmodule`. A renamed command's new name is a secret, so
//! no message shows it.

use super::choices::check_path;
use crate::failure::Failure;
use redoubt_env::Env;
use redoubt_resp::configuration::Lines;
use std::path::Path;

/// The value of `--server-config` that forgets the lines.
pub(super) const NONE: &str = "none";

/// Returns the lines of a server's configuration, if the hosts can use them.
pub(super) fn read(env: &Env, file: &Path) -> Result<Lines, Failure> {
    let lines = redoubt_proxy::configuration::read_file(env, file).map_err(Failure::at("read", file))?;
    let refuse = |why: String| Failure::failed(format!("{}: {why}", file.display()));
    if let Some(why) = lines.unusable() {
        return Err(refuse(why));
    }
    if let Some(command) = lines.renames.unknown().first() {
        return Err(refuse(format!(
            "the new name of {command} is missing: add its `rename-command` line"
        )));
    }
    for path in lines.module_paths() {
        check_path("loadmodule", &path, None).map_err(refuse)?;
    }
    Ok(lines)
}

/// Says which lines the servers get from `file`.
pub(super) fn describe(file: &Path, lines: &Lines) -> String {
    let none = "The servers get no `databases`, `rename-command` or `loadmodule`";
    match lines.is_empty() {
        true if file.as_os_str() == NONE => format!("{none}.\n"),
        true => format!("{none}, because {} has no such line.\n", file.display()),
        false => format!(
            "Every server gets these lines of {}, and no other:\n    {}\n",
            file.display(),
            lines.redacted().join("\n    ")
        ),
    }
}
