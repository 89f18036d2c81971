//! `redoubt settings`: manages the users and parameters that a journal keeps for its servers.

use crate::args::{Journal, SettingKind, SettingsCommand, Source};
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::output::{self, Output};
use crate::small_files;
use redoubt_client::{Client, printable, settings_from_file, settings_to_file};
use redoubt_env::Env;
use redoubt_proxy::configuration::read_file;
use redoubt_resp::configuration::{Lines, NewName};
use redoubt_types::{Setting, SettingName, Settings};
use serde_json::json;
use std::path::Path;

const IS_ON: &str = "the journal keeps users and parameters";
const IS_OFF: &str = "the journal keeps no users or parameters, so a failover undoes ACL SETUSER and CONFIG SET changes: see `redoubt settings on`";

pub(crate) async fn run(env: &Env, command: SettingsCommand) -> Result<(), Failure> {
    let files = env.files().as_ref();
    let text = match command {
        SettingsCommand::List { source, output } => list(read(env, source).await?, output),
        SettingsCommand::Lines {
            source,
            server_config,
        } => {
            let mut settings = match server_config {
                Some(file) => learn_names(env, source, &file).await?,
                None => read(env, source).await?,
            };
            if !settings.is_on {
                return Err(Failure::failed(IS_OFF));
            }
            let lines = Lines::take_from(&mut settings).to_string();
            let none = "# The servers have 16 databases, and no module or renamed command.";
            (if lines.is_empty() { none } else { lines.trim_end() }).to_owned()
        }
        SettingsCommand::On { journal } => {
            change(env, journal, |settings| settings.is_on = true).await?;
            IS_ON.to_owned()
        }
        SettingsCommand::Off { journal } => {
            let mut had_new_names = false;
            let off = |settings: &mut Settings| {
                // A proxy warns of lost changes until the journal has stored a decision.
                let must_store = settings.is_on || settings.revision == 0;
                had_new_names |= Lines::take_from(settings).renames.known().next().is_some();
                (settings.is_on, settings.entries) = (false, Vec::new());
                must_store
            };
            let client = crate::connect::current_client(env, journal).await;
            client.change_settings(None, REQUEST_TIMEOUT, off).await?;
            if had_new_names {
                output::note(
                    "warning: compactions and restores now fail if a client uses a renamed command that writes",
                );
            }
            IS_OFF.to_owned()
        }
        SettingsCommand::Forget { journal, kind, name } => {
            let name = match kind {
                SettingKind::User => SettingName::User(name.into()),
                SettingKind::Parameter => SettingName::Parameter(name.to_ascii_lowercase().into()),
            };
            let mut was_kept = false;
            let forget = |settings: &mut Settings| {
                was_kept |= name != Lines::setting_name() && settings.forget(&name).is_some()
            };
            change(env, journal, forget).await?;
            if !was_kept {
                return Err(Failure::failed(format!(
                    "the {name} is not stored in the journal: see `redoubt settings list`"
                )));
            }
            format!("the {name} is removed from the journal; each server keeps it until it restarts")
        }
        SettingsCommand::Export { source, path } => {
            let settings = read(env, source).await?;
            small_files::write_new(files, &path, &settings_to_file(&settings))
                .map_err(Failure::at("write", &path))?;
            format!("{}: {}", path.display(), counts(&settings))
        }
        SettingsCommand::Import { journal, path } => {
            let file = small_files::read(files, &path).map_err(Failure::at("read", &path))?;
            let mut source =
                settings_from_file(&file).map_err(|e| Failure::failed(format!("{}: {e}", path.display())))?;
            // The journal records the lines of its own master.
            Lines::take_from(&mut source);
            change(env, journal, |settings| settings.import(&source)).await?;
            format!(
                "imported the settings ({}); if a cell is serving, run `redoubt failover` or restart its proxy to apply them",
                counts(&source)
            )
        }
    };
    output::line(&text);
    Ok(())
}

/// Says which settings the journal has taken from an adopted server.
pub(crate) async fn describe_adopted(client: &Client) -> String {
    match client.settings(REQUEST_TIMEOUT).await {
        Ok(settings) if settings.is_on => format!(
            "the journal keeps the server's users and its changed parameters ({}): see `redoubt settings list`",
            counts(&settings)
        ),
        Ok(_) => "warning: the journal does not store this server's ACL users and CONFIG parameters: put them into every \
                  server's configuration".to_owned(),
        Err(error) => format!("warning: can't check that the journal keeps the server's users (try `redoubt settings list`): {error}"),
    }
}

async fn read(env: &Env, source: Source) -> Result<Settings, Failure> {
    let client = crate::archive::reader(env, source).await?;
    client.settings(REQUEST_TIMEOUT).await.map_err(Failure::from)
}

/// Gives the journal the new names that it lacks. The serving cell checks each at its server, and removes a wrong name again.
async fn learn_names(env: &Env, source: Source, file: &Path) -> Result<Settings, Failure> {
    let given = read_file(env, file).map_err(Failure::at("read", file))?;
    let mut lacking = Vec::new();
    let learn = |settings: &mut Settings| {
        let mut lines = Lines::from_setting(settings.get(&Lines::setting_name()));
        let before = lines.clone();
        for (command, name) in given.renames.known() {
            if before.renames.unknown().contains(&command) {
                lines.renames.insert(command, NewName::Known(name.to_owned()));
            }
        }
        lacking = Vec::from_iter(lines.renames.unknown().into_iter().map(str::to_owned));
        if lines != before {
            settings.record(lines.to_setting());
        }
    };
    let settings = change(env, source.journal(), learn).await?;
    let recorded = Lines::from_setting(settings.get(&Lines::setting_name())).renames;
    if let Some((command, _)) = given
        .renames
        .known()
        .find(|given| recorded.known().all(|it| it != *given))
    {
        return Err(Failure::failed(format!(
            "no serving cell has recorded the `rename-command` line of {command} in {}. Pass the serving server's file, run `redoubt \
             settings on`, and allow the proxy's user COMMAND",
            file.display()
        )));
    }
    if !lacking.is_empty() {
        return Err(Failure::failed(format!(
            "{} has no `rename-command` line for {}: pass the configuration file of the serving server",
            file.display(),
            lacking.join(", ")
        )));
    }
    Ok(settings)
}

async fn change(
    env: &Env,
    journal: Journal,
    mut edit: impl FnMut(&mut Settings),
) -> Result<Settings, Failure> {
    let client = crate::connect::current_client(env, journal).await;
    let changed = client.change_settings(None, REQUEST_TIMEOUT, |settings| {
        let before = settings.clone();
        edit(settings);
        *settings != before
    });
    changed.await.map_err(Failure::from)
}

fn counts(settings: &Settings) -> String {
    let names = settings.entries.iter().map(|entry| &entry.name);
    let (users, parameters): (Vec<_>, Vec<_>) = names
        .filter(|name| **name != Lines::setting_name())
        .partition(|name| name.is_user());
    format!("users: {}, parameters: {}", users.len(), parameters.len())
}

fn list(mut settings: Settings, output: Output) -> String {
    let lines = Lines::take_from(&mut settings).redacted();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let value = |entry: &Setting| entry.value.as_deref().map(text);
    let mut entries = Vec::from_iter(&settings.entries);
    entries.sort_by_key(|entry| &entry.name);
    match output {
        Output::Json => {
            let object = |is_user| {
                let of_kind = entries.iter().filter(|entry| entry.name.is_user() == is_user);
                serde_json::Map::from_iter(
                    of_kind.map(|entry| (text(entry.name.as_bytes()), json!(value(entry)))),
                )
            };
            json!({ "on": settings.is_on, "revision": settings.revision, "users": object(true), "parameters": object(false), "lines": lines }).to_string()
        }
        Output::Table if !settings.is_on => IS_OFF.to_owned(),
        Output::Table => {
            let line = |entry: &Setting| {
                format!(
                    "\n{} {}",
                    entry.name,
                    printable(value(entry).as_deref().unwrap_or("(deleted)"))
                )
            };
            format!(
                "{IS_ON} ({}){}{}",
                counts(&settings),
                String::from_iter(entries.into_iter().map(line)),
                String::from_iter(lines.iter().map(|line| format!("\nline {}", printable(line))))
            )
        }
    }
}
