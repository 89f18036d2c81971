//! `redoubt setup --install`: checks the folder and the host, installs the files, starts the units, and forms the cluster if this host is
//! the last one. It is safe to repeat, and to run on all hosts at once. It never touches a data directory.

use super::changes;
use super::folder::{BOOTSTRAP, CERTIFICATES, Folder, Manifest};
use super::host::listed;
use super::machine::{self, Machine, systemctl};
use super::membership::Membership;
use super::plan::{self, CA, CONFIG, NODE_PORT, SERVER_CONFIG, TARGET, Texts, Unit};
use super::rotation::Rotation;
use super::steps;
use super::wait::Watch;
use crate::args::Setup;
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::{bootstrap, duration, output};
use redoubt_archive::Archive;
use redoubt_env::Env;
use redoubt_security::Role;
use redoubt_types::BootTime;
use redoubt_verdict::Level;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

const STORE_DEADLINE: Duration = Duration::from_secs(30);

pub(super) async fn run(env: &Env, path: &Path, args: &Setup) -> Result<(), Failure> {
    let (may_replace, timeout) = (args.replace, args.timeout);
    let mut folder = Folder::read(env, path)?;
    for (name, role) in CERTIFICATES {
        folder.check_certificate(env, name, role).await?;
    }
    let addresses = machine::own_addresses(env, &folder.manifest.host).await?;
    if addresses.iter().any(IpAddr::is_ipv6) {
        plan::accept_ipv6(&mut folder.files);
    }
    let machine = Machine::find(env).await?;
    let installed = machine.installed(&folder.files)?;
    let is_update = changes::check(&installed, &folder.files, may_replace).map_err(Failure::failed)?;
    machine.check_programs(&folder).await?;
    machine.check_ports(&folder, &installed).await?;
    let mut watch = Watch::new(env, &folder, timeout)?;
    // A new host's server starts with the right passwords.
    let rotation = Rotation::of(env, &folder).filter(|_| installed.contains_key(CA));
    // A repeated command finds no changed file, but other hosts may still lack the password.
    let is_repeated = !is_update && may_replace && rotation.is_some();
    watch.cells_may_differ = is_repeated || changes::makes_cells_differ(&installed, &folder.files);
    // An installed host may be the first to replace expired certificates.
    if !installed.contains_key(CA) {
        watch.refuse_strangers("nothing was changed").await?;
    }
    // Only a replay uses the archive.
    if folder.units().contains(&Unit::Replay) {
        if let Some(store) = &folder.store {
            check_store(env, store).await?;
        }
        if let Some(directory) = folder.manifest.choices.archive_directory() {
            let is_in_use = installed
                .get(CONFIG)
                .is_some_and(|text| text.contains(&format!("{directory}\"")));
            if !is_in_use && !args.allow_local_archive {
                machine::refuse_own_disk(directory)?;
            }
            machine.prepare_archive(directory).await?;
        }
    }
    let before = if is_update || is_repeated {
        Some(watch.level().await)
    } else {
        None
    };
    let applying = apply(&machine, &folder, &installed, rotation.as_ref());
    let started = env.timeout(timeout, applying).await;
    started.map_err(|_| {
        Failure::unavailable(format!(
            "the services have not started after {}: read `systemctl status 'redoubt-*'`, and repeat this command",
            duration::format(timeout)
        ))
    })??;
    let outcome = join(env, &folder, &watch, before, env.now()).await?;
    output::line(&outcome);
    if let Some(rotation) = &rotation {
        rotation.settle_in_journal(&folder).await?;
    }
    output::line(&format!(
        "The copy {} holds secrets, and the services don't need it. Delete it once the deployment runs.",
        path.display()
    ));
    Ok(())
}

async fn check_store(env: &Env, store: &Archive) -> Result<(), Failure> {
    let cause = match env.timeout(STORE_DEADLINE, store.check_access()).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("it gives no answer in {}", duration::format(STORE_DEADLINE)),
    };
    Err(Failure::failed(format!(
        "this host can't use the archive {}: {cause}\nCheck that the bucket exists and that this host reaches it. To correct the URL or \
         the credentials, run `redoubt setup DIR --archive URL --archive-env FILE`, and copy the folder again",
        store.url()
    )))
}

/// Installs the files, and starts the host's units.
async fn apply(
    machine: &Machine<'_>,
    folder: &Folder,
    installed: &Texts,
    rotation: Option<&Rotation<'_>>,
) -> Result<(), Failure> {
    let names = |units: &[Unit]| Vec::from_iter(units.iter().map(|unit| unit.name()));
    let mut outdated = changes::units_to_stop(installed, &folder.files, folder.units());
    let keeps_server = installed.contains_key(SERVER_CONFIG) && !outdated.contains(&Unit::Server);
    let mut rotation = rotation.filter(|_| keeps_server);
    if let Some(running) = rotation
        && let Err(cause) = running.add_to_server(installed).await
    {
        output::note(&format!(
            "  the server must start again to get its passwords: {cause}"
        ));
        outdated.extend([Unit::Server, Unit::Proxy]);
        rotation = None;
    }
    // Stop before writing. If the command were interrupted in the other order, its next run would see no change, and leave a unit
    // running with its old settings.
    if !outdated.is_empty() {
        systemctl("stop", &names(&outdated)).await?;
    }
    machine.write(&folder.files)?;
    systemctl("daemon-reload", &[]).await?;
    systemctl("enable", &[TARGET]).await?;
    let units = names(folder.units());
    systemctl("start", &[&units[..], &[TARGET]].concat()).await?;
    if let Some(rotation) = rotation {
        systemctl("reload", &[Unit::Proxy.name()]).await?;
        rotation.settle_on_server().await.map_err(|cause| {
            Failure::unavailable(format!(
                "the files are installed, but the server may still accept a former password: {cause}. Repeat this command"
            ))
        })?;
    }
    output::line(&format!("{} runs {}", folder.manifest.host, units.join(", ")));
    Ok(())
}

/// Forms the cluster if that is needed, and waits for the verdict. Returns what the administrator must know. `before` is the verdict's
/// level before the installed settings were replaced.
async fn join(
    env: &Env,
    folder: &Folder,
    watch: &Watch<'_>,
    mut before: Option<Level>,
    started: BootTime,
) -> Result<String, Failure> {
    let Manifest { host, choices, .. } = &folder.manifest;
    let (membership, causes) = watch.membership().await?;
    let is_new = membership == Membership::NeedsBootstrap;
    match membership {
        Membership::NeedsBootstrap => {
            folder.check_certificate(env, BOOTSTRAP, Role::Admin).await?;
            bootstrap::run(&folder.client(env, BOOTSTRAP)?, REQUEST_TIMEOUT).await?;
            before = None;
        }
        Membership::Awaits(silent) => {
            watch
                .refuse_strangers("this host is installed, but can't join")
                .await?;
            return Ok(format!(
                "This host waits for {}:{causes}\nInstall the other folders. The last host forms the cluster. If all are installed, let \
                 the hosts reach each other's port {NODE_PORT}, and repeat this command.",
                listed(&silent)
            ));
        }
        Membership::Outside { old, has_majority } => {
            return Ok(how_to_join(&folder.manifest, old.as_deref(), has_majority));
        }
        Membership::Member { cluster, missing } if !missing.is_empty() && before.is_none() => {
            return Ok(format!(
                "{host} is a member of cluster {cluster}, which lacks {}. `redoubt health` says what to do.{causes}",
                listed(&missing)
            ));
        }
        Membership::Member { .. } | Membership::Unknown => {}
        Membership::Divided => {
            return Err(Failure::failed(
                "this host is installed, but the hosts' nodes belong to several clusters. Run `redoubt health`. If lost hosts have \
                 returned after a recovery, it names their nodes, and docs/run/disasters.md has the recipe",
            ));
        }
    }
    if let Some(before) = before {
        let (level, upgrade) = watch.until_as_well_as(before, started).await?;
        let remark = match watch.cells_may_differ && level > before {
            true => " The cells differ until every host has its new folder.",
            false => "",
        };
        return Ok(format!(
            "The new files are in use, and the verdict is {level}.{remark}{upgrade}"
        ));
    }
    if let Some((old, first)) = choices.adopt.as_ref().zip(choices.hosts.first())
        && !watch.has_been_served().await
    {
        let command = steps::adopt_command(choices, old);
        return Ok(format!(
            "The cells wait for the old master's data. Run this on {first}:\n    {command}"
        ));
    }
    if let Some(source) = choices.source()
        && !watch.has_been_served().await
    {
        let admin = Path::new(&folder.manifest.admin_config)
            .parent()
            .unwrap_or(Path::new("."));
        return Ok(format!(
            "The cells wait for the source's data. Once the source's hosts have their new folders, run this on the administrator's machine:\n    {}",
            steps::add_mirror_command(choices, admin, Path::new(&source.dir))
        ));
    }
    output::note("  waiting until the deployment is well");
    let reason = match watch.until_well().await? {
        Level::Well => "well".to_owned(),
        level => format!("{level}, because there is no password"),
    };
    let archived = choices.archive.as_ref().map_or("", |_| " The archive works.");
    let restore = match &choices.archive {
        Some(url) if is_new && holds_earlier_cluster(env, folder, url, watch).await => {
            steps::restore_advice(choices, url)
        }
        _ => String::new(),
    };
    Ok(format!(
        "The verdict is {reason}.{archived}\n{restore}{}",
        steps::usage(choices, host)
    ))
}

/// Whether the archive is known to hold the data of another cluster. A host without a cell may be unable to read it.
async fn holds_earlier_cluster(env: &Env, folder: &Folder, url: &str, watch: &Watch<'_>) -> bool {
    let archive = folder.store.clone().or_else(|| Archive::at(url).ok());
    let Some((archive, own)) = archive.zip(watch.cluster().await) else {
        return false;
    };
    let Ok(Ok(found)) = env.timeout(STORE_DEADLINE, archive.overview()).await else {
        return false;
    };
    found
        .iter()
        .any(|it| it.last.journal.is_default() && it.last.cluster != own)
}

fn how_to_join(manifest: &Manifest, old: Option<&str>, has_majority: bool) -> String {
    if !has_majority {
        return "A cluster exists, but most of its members are down or have lost their data. Start those that have their disks, or else \
                recover the survivor (docs/run/disasters.md). Then repeat this command."
            .to_owned();
    }
    format!(
        "A cluster exists, and this host's node is not a member yet. Run this on the administrator's machine:\n    {}",
        steps::member_command(&manifest.admin_config, old, &manifest.host)
    )
}
