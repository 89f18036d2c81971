//! Follows the sections of docs/setup/deploy.md that use `redoubt setup`, while an application writes through every cell.

use super::site::{HOSTS, Naming, Site};
use crate::privileged::deploy::elements;
use crate::privileged::deploy::writer::Writer;
use crate::privileged::packages::SOON;
use crate::privileged::packages::page::{Block, Page};
use redoubt_tests::{assert_contains, bloom_module, ensure, eventually};

const INSTALL: &str = "Three hosts";
const CONNECT: &str = "Connecting applications";
const ADMINISTER: &str = "Logging in as the administrator";
pub(super) const PASSWORD: &str = "Changing the applications' password";
pub(super) const ADMIN_PASSWORD: &str = "Changing the administrator's password";
const SERVER_LINES: &str = "Databases, renamed commands and modules";
const RENEW: &str = "Renewing the certificates";
const ADD: &str = "Adding hosts";
const MIRROR: &str = "A second region";
pub(super) const HEADINGS: [&str; 9] = [
    INSTALL,
    CONNECT,
    ADMINISTER,
    PASSWORD,
    ADMIN_PASSWORD,
    SERVER_LINES,
    RENEW,
    ADD,
    MIRROR,
];

/// The flags of the page's first command.
pub(super) const ARCHIVE_FLAGS: &str = "--archive s3://backups/redis --archive-env keys.env";
const APP_LOGIN: &str = "--cacert prod/clients/ca.pem --user app --pass $(cat prod/clients/password)";

pub(super) struct Deployment {
    pub(super) site: Site,
    /// It runs on the administrator's machine.
    pub(super) writer: Writer,
    /// The hosts that run a cell.
    pub(super) cells: Vec<&'static str>,
    /// The hosts that the writer was given.
    written_hosts: Vec<&'static str>,
}

pub(super) fn blocks<const N: usize>(heading: &str) -> [Block; N] {
    Page::read("deploy.md").take(heading)
}

impl Deployment {
    pub(super) async fn as_in_the_manual(naming: Naming) -> Deployment {
        Deployment::install(Site::boot(naming).await, ARCHIVE_FLAGS, &HOSTS).await
    }

    /// Deploys with `flags` in place of [`ARCHIVE_FLAGS`], and starts the writer. The flags must put the cells on the hosts `cells`.
    pub(super) async fn install(site: Site, flags: &str, cells: &[&'static str]) -> Deployment {
        let [_keys, plan, install] = blocks(INSTALL);
        assert_eq!((plan.count_commands(), install.count_commands()), (1, 3));
        println!("{}", site.run_block(&plan.replace_example(ARCHIVE_FLAGS, flags)));
        // The page prescribes no order. The recipes use the alphabetical one.
        let printed = site.run_block_on(&install, &["c.example", "a.example", "b.example"]);
        println!("{printed}");
        assert!(!printed.contains("redoubt restore"), "{printed}");
        // The last command has waited for the verdict, so the test does not.
        for name in HOSTS {
            site.host(name)
                .run("redoubt health && systemctl is-active redis-server");
        }
        Deployment::start_writing(site, APP_LOGIN, cells).await
    }

    /// Starts the writer on a running deployment. `login` has its options of redis-cli.
    pub(super) async fn start_writing(site: Site, login: &str, cells: &[&'static str]) -> Deployment {
        let addresses: Vec<_> = cells.iter().map(|name| site.localize(name)).collect();
        let deployment = Deployment {
            writer: Writer::start(site.admin(), login, &addresses),
            site,
            cells: cells.to_vec(),
            written_hosts: cells.to_vec(),
        };
        deployment.assert_whole().await;
        deployment
    }

    /// Adds a mirror on three new hosts, and switches to it and back.
    pub(super) async fn add_a_region(&mut self) {
        let west = ["d.example", "e.example", "f.example"];
        let ([_, _, install], [_, replace], [plan, pair]) = (blocks(INSTALL), blocks(RENEW), blocks(MIRROR));
        self.site.power_on(&west);
        println!("{}", self.site.run_block(&plan));
        let printed = self
            .site
            .run_block_on(&install.replace_example("prod/", "west/"), &west);
        assert_contains(&printed, &["The cells wait for the source's data"]);
        self.site.run_block_on(&replace, &HOSTS);
        self.site.run_block(&pair);
        let printed = self.site.host(west[0]).run("redoubt setup --install d.example");
        assert_contains(&printed, &["The verdict is well. The archive works."]);

        self.redoubt("mirror switch");
        let admin = self.site.admin();
        self.writer.assert_nothing_lost(admin, west[0]);
        eventually("the new master at the mirror's Sentinel", SOON, || async {
            let named = admin.run("redis-cli --tls --cacert prod/clients/ca.pem -h a.example -p 26380 sentinel get-master-addr-by-name mymaster");
            ensure(west.iter().any(|host| named.trim() == format!("{host}\n6380")), named)
        })
        .await;
        self.site.wait_until_well(2).await;
        admin.run("redoubt mirror switch --config west/admin/redoubt.toml");
        self.assert_whole().await;
    }

    /// Runs `redoubt` as the administrator.
    pub(super) fn redoubt(&self, arguments: &str) -> String {
        let line = format!("redoubt {arguments} --config prod/admin/redoubt.toml");
        self.site.admin().run(&self.site.localize(&line))
    }

    /// Returns the name or address of a running cell.
    pub(super) fn any_cell(&self) -> String {
        self.site.localize(self.site.running()[0])
    }

    /// Sends a command as the application, and returns the reply.
    pub(super) fn ask(&self, command: &str) -> String {
        self.writer.ask(self.site.admin(), &self.any_cell(), command)
    }

    /// Sends a command as the user `default`, and returns the reply.
    pub(super) fn administer(&self, command: &str) -> String {
        self.site.host(self.site.running()[0]).run(&format!(
            "REDISCLI_AUTH=$(cat /etc/redoubt/secrets/password) redis-cli -p 7000 {command}"
        ))
    }

    pub(super) async fn wait_for_writes(&self, hosts: &[&str]) {
        let addresses: Vec<_> = hosts.iter().map(|name| self.site.localize(name)).collect();
        self.writer.wait_for_more(self.site.admin(), &addresses).await;
    }

    pub(super) fn assert_nothing_lost(&self) {
        self.writer
            .assert_nothing_lost(self.site.admin(), &self.any_cell());
    }

    /// Waits until all cells are well and take writes, and asserts that they have all earlier writes.
    pub(super) async fn assert_whole(&self) {
        self.site.wait_until_well(self.cells.len() - 1).await;
        let mut written = self.written_hosts.clone();
        written.retain(|name| self.cells.contains(name));
        self.wait_for_writes(&written).await;
        self.assert_nothing_lost();
    }

    pub(super) async fn hand_over_to(&self, name: &str) {
        if self.site.serving_host().await != name {
            self.redoubt(&format!("failover --to {name}"));
            self.assert_whole().await;
        }
    }

    /// Waits until the archive has everything that was written before the call.
    pub(super) async fn wait_until_archived(&self) {
        let status = self
            .site
            .wait_for_output("status", "a tail", |status| status["tail"].is_u64());
        let tail = status.await["tail"].as_u64();
        self.site
            .wait_for_output("status", "an archive up to the tail", |status| {
                let mut archives =
                    elements(&status["replicas"]).filter(|r| r["address"].to_string().contains("/redis"));
                archives.any(|archive| archive["acked"].as_u64() >= tail)
            })
            .await;
    }

    pub(super) fn connect_an_application(&self) {
        let [connect] = blocks(CONNECT);
        let printed = self.site.run_block(&connect);
        let lines: Vec<_> = printed.lines().collect();
        let is_cell = |host: &str| self.cells.iter().any(|name| self.site.localize(name) == host);
        assert!(
            matches!(lines[..], ["OK", host, "6380"] if is_cell(host)),
            "{printed}"
        );
        assert_contains(&self.ask("config get masterauth"), &["NOPERM"]);

        let (admin, cell) = (self.site.admin(), self.any_cell());
        let stranger = format!("redis-cli --tls --cacert prod/clients/ca.pem -h {cell} -p 6380 get greeting");
        assert_contains(&admin.try_run(&stranger).1, &["NOAUTH"]);
        for port in [6380, 6381, 7000, 7201, 7301, 7400, 26380] {
            let (answered, printed) = admin.try_run(&format!("redis-cli -h {cell} -p {port} ping"));
            assert!(!answered, "port {port} answers without TLS: {printed}");
        }
    }

    /// Asks each host for the page, and each target of `prometheus.yaml` for its metrics.
    pub(super) fn assert_page_and_metrics_answer(&self) {
        let admin = self.site.admin();
        let token = self
            .site
            .host("a.example")
            .run("cat /etc/redoubt/secrets/metrics-token");
        let get = |target: &str, path: &str, token: &str| {
            let (host, port) = target.rsplit_once(':').unwrap();
            let request =
                format!(r"GET {path} HTTP/1.0\r\nHost: {target}\r\nAuthorization: Bearer {token}\r\n\r\n");
            let host = host.trim_matches(['[', ']']);
            admin.run(&format!(
                "exec 3<>/dev/tcp/{host}/{port} && printf '{request}' >&3 && cat <&3"
            ))
        };
        for name in HOSTS {
            let page = get(&self.site.localize(&format!("{name}:7009")), "/", &token);
            assert_contains(&page, &[" 403 ", "ssh -L"]);
            let request = r"GET / HTTP/1.0\r\nHost: localhost\r\n\r\n";
            let tunnel =
                format!("bash -c \"exec 3<>/dev/tcp/127.0.0.1/7009 && printf '{request}' >&3 && cat <&3\"");
            assert_contains(&self.site.host(name).run(&tunnel), &[" 200 ", "<title>"]);
        }
        let targets = admin.run(
            r#"grep -v '^ *#' prod/prometheus.yaml | grep -oE '([a-z0-9.]+|\[[0-9a-f:]+\]):(7009|91[012]1)'"#,
        );
        // Each host has a node and a page. A cell adds a proxy and a replay.
        assert_eq!(
            targets.lines().count(),
            2 * (HOSTS.len() + self.cells.len()),
            "{targets}"
        );
        for target in targets.lines() {
            assert_contains(&get(target, "/metrics", &token), &[" 200 ", "\nredoubt_"]);
            assert_contains(&get(target, "/metrics", "wrong"), &[" 401 "]);
        }
    }

    /// Returns the old password.
    pub(super) async fn change_the_password(&self) -> String {
        let [add, remove] = blocks(PASSWORD);
        let admin = self.site.admin();
        let old = admin.run("cat prod/clients/password");
        let [log_in] = blocks(ADMINISTER);
        assert_eq!(self.site.run_block(&log_in), "default");
        let with_wrong_login = add.replace_example("admin/password", "admin/metrics-token");
        assert_contains(&self.site.run_block(&with_wrong_login), &["NOAUTH"]);
        assert_eq!(admin.run("cat prod/clients/password"), old);
        assert_eq!(self.site.run_block(&add), "OK");
        self.wait_for_writes(&self.cells).await;
        self.writer.set_options(admin, APP_LOGIN);
        self.wait_for_writes(&self.cells).await;
        assert_eq!(self.site.run_block(&remove), "OK");
        self.wait_for_writes(&self.cells).await;
        let refused = admin.run("cat refused");
        assert!(!refused.contains("WRONGPASS"), "{refused}");
        self.assert_refused(&old);
        old
    }

    /// Loses the folder `prod`, and makes another.
    pub(super) fn make_another_folder(&self) {
        let [_keys, plan, _install] = blocks(INSTALL);
        self.site.admin().run("rm -r prod");
        self.site.run_block(&plan);
    }

    /// Makes the password in `prod/clients` the only one, and gives it to the writer.
    pub(super) fn reset_the_password(&self) {
        let [_add, remove] = blocks(PASSWORD);
        assert_eq!(self.site.run_block(&remove), "OK");
        self.use_the_applications_login();
    }

    pub(super) fn use_the_applications_login(&self) {
        self.writer.set_options(self.site.admin(), APP_LOGIN);
    }

    /// Gives the running servers more databases, a module and a disabled command.
    pub(super) async fn add_server_lines(&self) {
        let ([plan], host) = (blocks(SERVER_LINES), self.site.host(HOSTS[0]));
        let lines = "databases 32\nloadmodule /opt/module.so\nrename-command SWAPDB \"\"\n";
        self.site.admin().write("/root/redis.conf", lines);
        self.site.run_block(&plan);
        let assert_refused = |cause: &str| {
            let (before, line) = (
                self.processes(),
                "scp -r admin.example:prod/a.example . && redoubt setup --install a.example --replace",
            );
            let (is_installed, printed) = host.try_run(line);
            assert!(!is_installed && printed.contains(cause), "{printed}");
            assert_eq!(self.processes(), before);
        };
        assert_refused("can't read the module /opt/module.so");
        for (line, cause) in [
            ("loadmodule /opt/module.so", "would load /opt/module.so twice"),
            (
                "rename-command SWAPDB other",
                "refuses the line `rename-command SWAPDB",
            ),
        ] {
            host.run(&format!(
                "echo {line} > /etc/redoubt/server.d/own.conf && chmod 644 /etc/redoubt/server.d/own.conf"
            ));
            assert_refused(cause);
        }
        host.run("rm /etc/redoubt/server.d/own.conf");
        for name in HOSTS {
            let host = self.site.host(name);
            std::fs::copy(bloom_module(), host.path("/root/module.so")).unwrap();
            host.run("install -D -m 755 module.so /opt/module.so");
        }
        self.install_changed_folders(&HOSTS);
        self.assert_whole().await;
        assert_eq!(self.administer("-n 31 set high 1"), "OK");
        assert_eq!(self.administer("bf.add filter item"), "1");
        assert_contains(&self.administer("swapdb 1 2"), &["unknown command"]);
        self.redoubt("compact");
    }

    pub(super) fn assert_refused(&self, password: &str) {
        for name in self.site.running() {
            let command = format!("auth app {password}");
            let reply = self
                .writer
                .ask(self.site.admin(), &self.site.localize(name), &command);
            assert!(reply.starts_with("WRONGPASS"), "{name}: {reply}");
        }
    }

    /// Returns the ids of the services' processes on all hosts.
    fn processes(&self) -> [String; 3] {
        let units = "redoubt-journal redoubt-server redoubt-replay redoubt-proxy redoubt-ui";
        HOSTS.map(|name| {
            self.site
                .host(name)
                .run(&format!("systemctl show --value --property MainPID {units}"))
        })
    }

    /// Repeats the commands of the installation, which must not disturb anything.
    pub(super) async fn install_again(&self) {
        let [_keys, plan, install] = blocks(INSTALL);
        let before = self.processes();
        self.site.run_block(&plan);
        self.site.run_block(&install);
        assert_eq!(self.processes(), before);
        self.assert_whole().await;
    }

    pub(super) async fn renew_the_certificates(&self) {
        let [sign, install] = blocks(RENEW);
        let served = || {
            let targets = HOSTS
                .iter()
                .flat_map(|name| [6380, 7100].map(|port| format!("{name}:{port}")));
            let ask = |target| {
                format!("openssl s_client -connect {target} 2>/dev/null | openssl x509 -noout -fingerprint")
            };
            let lines = targets.map(|target| self.site.localize(&ask(target)));
            lines.map(|line| self.site.admin().run(&line)).collect::<Vec<_>>()
        };
        let (old, processes) = (served(), self.processes());
        self.site.run_block(&sign);
        self.site.run_block(&install);
        eventually("new certificates at all ports", SOON, || async {
            let now = served();
            ensure(now.iter().all(|one| !old.contains(one)), format!("{now:?}"))
        })
        .await;
        assert_eq!(self.processes(), processes);
        self.assert_whole().await;
    }

    pub(super) fn install_changed_folders(&self, hosts: &[&str]) {
        let [_sign, update] = blocks(RENEW);
        self.site.run_block_on(&update, hosts);
    }

    pub(super) async fn add_two_hosts(&mut self) {
        let [plan, add] = blocks(ADD);
        let [_keys, _plan, install] = blocks(INSTALL);
        let new = ["d.example", "e.example"];
        self.site.power_on(&new);
        self.site.run_block(&plan);
        self.site.run_block_on(&install, &new);
        self.site.run_block(&add);
        self.install_changed_folders(&HOSTS);
        self.cells.extend(new);
        self.assert_whole().await;
    }
}
