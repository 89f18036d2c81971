//! Checks and changes the host that `--install` runs on: its addresses, programs, ports, files and units.

use super::changes::{self, installed_path};
use super::folder::Folder;
use super::host::Host;
use super::plan::{
    ARCHIVE_ENV, CONFIG, ETC, FORMER_PASSWORDS, OWN_LINES, PASSWORD, SERVER_CONFIG, TARGET, Texts, Unit,
};
use crate::failure::Failure;
use crate::small_files;
use redoubt_env::Env;
use redoubt_env::files::{RealFiles, if_found, write_private};
use redoubt_resp::configuration::Lines;
use std::fs::{Permissions, set_permissions};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Stdio;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The services' user.
const USER: &str = "redoubt";
/// Where systemd and its services look for a program.
const SERVICE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const SERVER_MAJOR_MIN: u32 = 7;

/// Returns the addresses of `host` that belong to this machine. Debian resolves a host's own name to a loopback address, which counts.
pub(super) async fn own_addresses(env: &Env, host: &Host) -> Result<Vec<IpAddr>, Failure> {
    let remedy = match host.is_name() {
        true => format!(
            "Install this machine's own folder. If this is {host}, add the line `127.0.1.1 {host}` to /etc/hosts"
        ),
        false => "Install this machine's own folder. If a router translates that address, give `redoubt setup` private addresses".to_owned(),
    };
    let found = tokio::net::lookup_host(host.at(0)).await;
    let found =
        Vec::from_iter(found.map_err(|e| Failure::failed(format!("can't look up {host}: {e}. {remedy}")))?);
    let mut own = Vec::new();
    for address in &found {
        let ip = address.ip();
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        if !is_link_local && env.net().listen(&address.to_string()).await.is_ok() {
            own.push(ip);
        }
    }
    if own.is_empty() {
        let found = Vec::from_iter(found.iter().map(|address| address.ip().to_string())).join(", ");
        return Err(Failure::failed(format!(
            "the folder is for {host}, but {found} is not an address of this machine. {remedy}"
        )));
    }
    Ok(own)
}

/// Refuses an archive's directory that is on the root file system, or would be made there.
pub(super) fn refuse_own_disk(directory: &str) -> Result<(), Failure> {
    let device = |path: &str| {
        Path::new(path)
            .ancestors()
            .find_map(|dir| Some(dir.metadata().ok()?.dev()))
    };
    match device(directory) == device("/") {
        true => Err(Failure::failed(format!(
            "the archive {directory} is on this host's own disk, so the backup would be lost with the host. Mount a directory that all \
             hosts share, or pass --allow-local-archive"
        ))),
        false => Ok(()),
    }
}

/// Prepares a program with the services' environment.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", SERVICE_PATH)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Runs a program, and returns its output. The error has the program's own words.
async fn run(command: &mut Command) -> io::Result<String> {
    let ended = command.output().await?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match text(&ended.stderr) {
        _ if ended.status.success() => Ok(text(&ended.stdout)),
        complaint if complaint.is_empty() => Err(io::Error::other(ended.status.to_string())),
        complaint => Err(io::Error::other(complaint)),
    }
}

/// Runs `systemctl` with the words of `action`, for the named units.
pub(super) async fn systemctl(action: &str, units: &[&str]) -> Result<String, Failure> {
    run(command("systemctl").args(action.split(' ')).args(units)).await.map_err(|e| {
        Failure::failed(format!(
            "`systemctl {action}` failed: {e}\nRead `journalctl --unit 'redoubt-*'`, mend the cause, and repeat this command"
        ))
    })
}

/// A host with systemd and the package, on which this process is root.
pub(super) struct Machine<'a> {
    env: &'a Env,
    /// The ids of the services' user and group.
    uid: u32,
    gid: u32,
}

impl<'a> Machine<'a> {
    pub(super) async fn find(env: &'a Env) -> Result<Machine<'a>, Failure> {
        if !rustix::process::geteuid().is_root() {
            return Err(Failure::failed(
                "--install writes to /etc and starts services: run it as root",
            ));
        }
        if !Path::new("/run/systemd/system").is_dir() {
            return Err(Failure::failed(
                "--install needs systemd, which does not run here: start the programs by hand (docs/setup/deploy.md)",
            ));
        }
        let lacks = |what: &str| {
            Failure::failed(format!(
                "this host lacks {what}: install Redoubt's package of this release (docs/setup/install.md)"
            ))
        };
        for unit in Unit::ALL.map(Unit::name).into_iter().chain([TARGET]) {
            match systemctl("show --property=LoadState --value", &[unit])
                .await?
                .as_str()
            {
                "not-found" => return Err(lacks(unit)),
                "masked" => {
                    return Err(Failure::failed(format!(
                        "{unit} is masked: run `systemctl unmask {unit}`"
                    )));
                }
                _ => {}
            }
        }
        let id = async |flag: &str| {
            let printed = run(command("id").args([flag, USER])).await.ok();
            printed
                .and_then(|id| id.parse::<u32>().ok())
                .ok_or_else(|| lacks("the user redoubt"))
        };
        let (uid, gid) = (id("-u").await?, id("-g").await?);
        Ok(Machine { env, uid, gid })
    }

    fn command_as_service(&self, program: &str) -> Command {
        let mut command = command(program);
        command.uid(self.uid).gid(self.gid).current_dir("/");
        command
    }

    /// Returns the installed files that `new` would replace, and the installed passwords in any case.
    pub(super) fn installed(&self, new: &Texts) -> Result<Texts, Failure> {
        let mut installed = Texts::new();
        for name in new.keys().map(String::as_str).chain([PASSWORD, FORMER_PASSWORDS]) {
            let path = installed_path(name);
            let text = if_found(small_files::read_text(
                self.env.files().as_ref(),
                Path::new(&path),
            ));
            let text = text.map_err(Failure::at("read", Path::new(&path)))?;
            installed.extend(text.map(|text| (name.to_owned(), text)));
        }
        Ok(installed)
    }

    /// Checks that each program accepts the folder's configuration, and that the server is new enough.
    pub(super) async fn check_programs(&self, folder: &Folder) -> Result<(), Failure> {
        let config = folder.path.join(CONFIG);
        for unit in folder.units() {
            let program = match unit {
                Unit::Journal => "/usr/bin/redoubt-journal",
                Unit::Ui => "/usr/bin/redoubt",
                Unit::Replay => "/usr/bin/redoubt-replay",
                Unit::Proxy => "/usr/bin/redoubt-proxy",
                Unit::Server => {
                    self.check_server(&folder.manifest.choices.server).await?;
                    if folder.manifest.choices.has_server_lines {
                        self.check_server_lines(folder).await?;
                    }
                    continue;
                }
            };
            run(command(program).arg("--check-config").arg("--config").arg(&config)).await.map_err(|e| {
                Failure::failed(format!(
                    "{program} can't use {}: {e}\nInstall the same release of Redoubt as on the administrator's machine",
                    config.display()
                ))
            })?;
        }
        Ok(())
    }

    async fn check_server(&self, program: &str) -> Result<(), Failure> {
        let remedy = format!(
            "install Redis {SERVER_MAJOR_MIN}.0 or later or Valkey, or name another program with `redoubt setup DIR --server PROGRAM`"
        );
        let printed = run(self.command_as_service(program).arg("--version")).await;
        let printed = printed
            .map_err(|e| Failure::failed(format!("the user {USER} can't run {program}: {e}: {remedy}")))?;
        let version = printed
            .split_whitespace()
            .find_map(|word| word.strip_prefix("v="));
        match version.and_then(|version| version.split('.').next()?.parse::<u32>().ok()) {
            Some(SERVER_MAJOR_MIN..) => Ok(()),
            _ => Err(Failure::failed(format!(
                "`{program} --version` prints {printed:?}: {remedy}"
            ))),
        }
    }

    /// Checks that the server would start with the lines of `--server-config`, and with the host's own lines.
    async fn check_server_lines(&self, folder: &Folder) -> Result<(), Failure> {
        const LAST_LINE: &str = "port redoubt-check";
        let (program, text) = (&folder.manifest.choices.server, &folder.files[SERVER_CONFIG]);
        // The server stops at the first line that it refuses, before it opens a port. Its directory may not exist yet.
        let lines = text.lines().filter(|line| !line.starts_with("dir "));
        let input = String::from_iter(lines.chain([LAST_LINE]).map(|line| format!("{line}\n")));
        let trial = async {
            let mut command = self.command_as_service(program);
            command.arg("-").stdin(Stdio::piped()).stdout(Stdio::null());
            let mut server = command.stderr(Stdio::piped()).spawn()?;
            if let Some(mut stdin) = server.stdin.take() {
                stdin.write_all(input.as_bytes()).await?;
            }
            server.wait_with_output().await
        };
        let ended = trial
            .await
            .map_err(|e| Failure::io(format_args!("run {program}"), &e))?;
        let complaint = String::from_utf8_lossy(&ended.stderr);
        let repeated = format!("If a file in {OWN_LINES} has the same line, remove it there");
        if !complaint.contains(LAST_LINE) {
            // Only the line's first words are no secret.
            let line = complaint.lines().find_map(|line| line.strip_prefix(">>> '"));
            let count = line.map_or(0, |line| if line.starts_with("rename-command") { 2 } else { 1 });
            let words = Vec::from_iter(line.unwrap_or_default().split(' ').take(count)).join(" ");
            return Err(Failure::failed(format!(
                "{program} refuses the line `{words} …`: {}. {repeated}. Otherwise correct it with `redoubt setup DIR --server-config FILE`",
                complaint.trim().lines().last().unwrap_or_default()
            )));
        }
        let mut own_modules = Vec::new();
        let names = if_found(self.env.files().list(Path::new(OWN_LINES)));
        for name in names
            .map_err(Failure::at("list", Path::new(OWN_LINES)))?
            .unwrap_or_default()
        {
            let file = Path::new(OWN_LINES).join(name);
            if file.extension().is_some_and(|extension| extension == "conf") {
                let lines = redoubt_proxy::configuration::read_file(self.env, &file);
                own_modules.extend(lines.map_err(Failure::at("read", &file))?.module_paths());
            }
        }
        for module in Lines::parse(text).map_err(Failure::failed)?.module_paths() {
            if own_modules.contains(&module) {
                return Err(Failure::failed(format!(
                    "the server would load {module} twice. {repeated}"
                )));
            }
            if run(self.command_as_service("test").args(["-r", &module]))
                .await
                .is_err()
            {
                return Err(Failure::failed(format!(
                    "the user {USER} can't read the module {module}: install it on this host"
                )));
            }
        }
        Ok(())
    }

    /// Checks that each port is free, or belongs to the unit that needs it.
    pub(super) async fn check_ports(&self, folder: &Folder, installed: &Texts) -> Result<(), Failure> {
        for unit in folder.units() {
            let state = systemctl("show --property=ActiveState --value", &[unit.name()]).await?;
            let (runs, settings) = (
                !["inactive", "failed"].contains(&state.as_str()),
                changes::settings(*unit, installed),
            );
            for port in unit.ports(&folder.manifest.choices) {
                if runs && settings.iter().any(|line| line.contains(&port.to_string())) {
                    continue;
                }
                for wildcard in ["0.0.0.0", "[::]"] {
                    // Any other error means that the host lacks IPv6.
                    let refusal = self.env.net().listen(&format!("{wildcard}:{port}")).await.err();
                    if refusal.is_some_and(|e| e.kind() == io::ErrorKind::AddrInUse) {
                        return Err(Failure::failed(format!(
                            "{} needs port {port}, which is in use: stop the program that `ss -ltnp sport = :{port}` shows",
                            unit.name()
                        )));
                    }
                }
            }
        }
        Ok(())
    }

    /// Makes sure that the services can write an archive's directory. It gives them the directory only if that is missing or empty.
    pub(super) async fn prepare_archive(&self, directory: &str) -> Result<(), Failure> {
        let is_writable = async || {
            let test = ["-d", directory, "-a", "-w", directory];
            run(self.command_as_service("test").args(test)).await.is_ok()
        };
        let names = if_found(self.env.files().list(Path::new(directory)));
        let is_unused = names.is_ok_and(|names| names.iter().flatten().all(|name| name == "lost+found"));
        if is_unused && !is_writable().await {
            // The check below reports a failure.
            let arguments = ["-d", "-m", "750", "-o", USER, "-g", USER, directory];
            drop(run(command("install").args(arguments)).await);
        }
        if !is_writable().await {
            return Err(Failure::failed(format!(
                "the user {USER} (id {}) can't write the archive {directory}: mount the directory that all hosts share, and run `chown \
                 -R {USER}: {directory}`",
                self.uid
            )));
        }
        Ok(())
    }

    /// Installs the files. Only root can change them.
    pub(super) fn write(&self, files: &Texts) -> Result<(), Failure> {
        self.make_folder(Path::new(OWN_LINES))
            .map_err(Failure::at("make", Path::new(OWN_LINES)))?;
        for (name, text) in files {
            let path = installed_path(name);
            self.write_file(name, &path, text)
                .map_err(Failure::at("write", Path::new(&path)))?;
        }
        Ok(())
    }

    fn write_file(&self, name: &str, path: &str, text: &str) -> io::Result<()> {
        let folder = Path::new(path).parent().unwrap_or(Path::new(ETC));
        self.make_folder(folder)?;
        // systemd reads the store's credentials as root.
        let (group, mode) = match path.starts_with(ETC) {
            true if name == ARCHIVE_ENV => (0, 0o600),
            true => (self.gid, 0o640),
            false => (0, 0o644),
        };
        // A running service must never find a file that it can't read.
        let staged = format!("{path}.setup");
        write_private(&RealFiles, Path::new(&staged), text.as_bytes())?;
        set_access(Path::new(&staged), group, mode)?;
        self.env.files().rename(Path::new(&staged), Path::new(path))?;
        self.env.files().sync_dir(folder)
    }

    fn make_folder(&self, folder: &Path) -> io::Result<()> {
        self.env.files().create_dir(folder)?;
        if !folder.starts_with(ETC) {
            return set_access(folder, 0, 0o755);
        }
        let mut own = folder.ancestors().take_while(|folder| folder.starts_with(ETC));
        own.try_for_each(|folder| set_access(folder, self.gid, 0o750))
    }
}

fn set_access(path: &Path, group: u32, mode: u32) -> io::Result<()> {
    chown(path, Some(0), Some(group))?;
    set_permissions(path, Permissions::from_mode(mode))
}
