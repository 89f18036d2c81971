//! A reader who follows docs/guides/sentinel.md moves from Sentinel and back, while redis-py and ioredis keep writing.
//!
//! Each run boots up to five machines, installs the package on four, and takes about a minute. Each prints the longest pause of both libraries.
//! The old master has a memory limit, 32 databases, a renamed and a disabled command.

mod application;
mod old_deployment;

use super::deployment::Deployment;
use super::passwords::{self, ADMIN_LOGIN};
use super::recipes;
use super::site::{HOSTS, Naming, Site};
use crate::privileged::packages::SOON;
use crate::privileged::packages::page::{Block, Page};
use application::Application;
use old_deployment::{MASTER, RENAMED};
use redoubt_tests::{assert_contains, ensure, eventually};

const SET_UP: &str = "1. Set up";
const ADOPT: &str = "2. Adopt";
const STOP_FAILOVERS: &str = "3. Stop the Sentinels' failovers";
const MOVE: &str = "4. Move the applications";
const HAND_OVER: &str = "5. Hand over";
const FINISH: &str = "6. Finish";
const BEGIN_AGAIN: &str = "If the old master dies";
const WAY_BACK: &str = "The way back";

/// The step after which the old master's host loses its power.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Death {
    Never,
    SetUp,
    UploadBegun,
    Adopted,
    FailoversStopped,
    OneApplicationMoved,
    SentinelsStopped,
    HandedOver,
}

struct Move {
    applications: [Application; 2],
    site: Site,
    death: Death,
    /// The first one runs the master at the start.
    old_hosts: [&'static str; 3],
    /// The host of the master that the Sentinels name.
    master: &'static str,
    /// The user with which Redoubt logs in, unless that is `default`.
    user: Option<&'static str>,
}

fn page() -> Page {
    Page::read("../guides/sentinel.md")
}

fn blocks<const N: usize>(heading: &str) -> [Block; N] {
    page().take(heading)
}

impl Move {
    /// Follows the guide up to the end of the handover.
    async fn until_handed_over(master: &'static str, death: Death) -> Move {
        Move::until_handed_over_as(None, master, death).await
    }

    async fn until_handed_over_as(user: Option<&'static str>, master: &'static str, death: Death) -> Move {
        let mut site = Site::boot(Naming::Ipv4).await;
        let old_hosts = old_deployment::start(&mut site, master, user).await;
        let libraries = [("redis-py", "move_redis_py.py"), ("ioredis", "move_ioredis.cjs")];
        let mut run = Move {
            applications: libraries.map(|(library, file)| Application::start(library, file, site.admin())),
            site,
            death,
            old_hosts,
            master,
            user,
        };
        run.use_old_sentinels().await;
        run.set_up("");
        if death == Death::UploadBegun {
            run.lose_the_master_during_the_adoption().await;
        } else if !run.reach(Death::SetUp) {
            run.adopt();
            run.reach(Death::Adopted);
        }
        if !run.is_master_alive() {
            run.begin_again().await;
        }
        let [stop_failovers] = blocks(STOP_FAILOVERS);
        run.on_old_hosts(&stop_failovers);
        // The journal has no standby for a moment after the adoption.
        run.site.wait_until_well(2).await;
        run.reach(Death::FailoversStopped);
        run.move_the_applications().await;
        old_deployment::use_the_renamed_command(&run.site, HOSTS[1], 7000);

        let [stop_sentinels, hand_over] = blocks(HAND_OVER);
        run.on_old_hosts(&stop_sentinels);
        run.reach(Death::SentinelsStopped);
        if run.is_master_alive() {
            run.site.run_block(&hand_over);
        }
        run.reach(Death::HandedOver);
        run.wait_for_writes().await;
        assert_ne!(run.site.serving_host().await, HOSTS[0]);
        old_deployment::use_the_renamed_command(&run.site, HOSTS[1], 7000);
        run
    }

    /// Kills the old master if `step` is this run's step for that.
    fn reach(&mut self, step: Death) -> bool {
        if step == self.death {
            self.site.kill(&[self.master]);
        }
        step == self.death
    }

    fn is_master_alive(&self) -> bool {
        self.site.running().contains(&self.master)
    }

    fn has_first_master(&self) -> bool {
        self.master == self.old_hosts[0]
    }

    fn on_old_hosts(&self, block: &Block) {
        let mut hosts = self.site.running();
        hosts.retain(|name| self.old_hosts.contains(name));
        self.site.run_block_on(block, &hosts);
    }

    fn with_master(&self, block: &Block) -> Block {
        let block = block.replace_example(MASTER, self.master);
        match self.user {
            Some(user) => block.replace_example("--password-file", &format!("--user {user} --password-file")),
            None => block,
        }
    }

    fn list_of(&self, hosts: [&str; 3], port: u16) -> String {
        self.site
            .localize(&hosts.map(|host| format!("{host}:{port}")).join(","))
    }

    async fn use_old_sentinels(&mut self) {
        let sentinels = self.list_of(self.old_hosts, 26379);
        for application in &mut self.applications {
            application.use_sentinels(&sentinels).await;
        }
    }

    async fn wait_for_writes(&mut self) {
        for application in &mut self.applications {
            application.wait_for_writes().await;
        }
    }

    fn set_up(&self, install_flags: &str) {
        let [plan, install] = blocks(SET_UP);
        let printed = self.site.run_block(&self.with_master(&plan));
        assert_contains(&printed, &["databases 32"]);
        assert!(!printed.contains(RENAMED), "{printed}");
        let install = install.with_text(format!("{} {install_flags}", install.text));
        let (site, install) = (&self.site, &install);
        std::thread::scope(|scope| {
            for host in HOSTS {
                scope.spawn(move || site.run_block_on(install, &[host]));
            }
        });
    }

    fn adopt(&self) {
        let [adopt] = blocks(ADOPT);
        let printed = self.site.run_block(&self.with_master(&adopt));
        assert_contains(&printed, &["-p 26379 sentinel set orders quorum 99"]);
    }

    async fn lose_the_master_during_the_adoption(&mut self) {
        let [adopt] = blocks(ADOPT);
        let (host, line) = (adopt.place(), self.site.localize(&adopt.text));
        let script = format!("{line} --bytes-per-second 4000; echo $? > code");
        self.site.host(host).write("/root/adopt.sh", &script);
        self.site
            .host(host)
            .run("setsid --fork sh adopt.sh > printed 2>&1");
        let uploads = "grep -c 'uploading the base to node 1' printed";
        self.site.host(host).wait_for_output(uploads, "1").await;
        self.reach(Death::UploadBegun);
        self.site.host(host).wait_for_output("cat code", "3").await;
        let printed = self.site.host(host).run("cat printed");
        println!("{printed}");
        assert_contains(&printed, &["10.0.0.4:6379 has fallen silent", BEGIN_AGAIN]);
    }

    async fn begin_again(&mut self) {
        self.master = old_deployment::wait_for_new_master(&self.site).await;
        self.wait_for_writes().await;
        let [delete] = blocks(BEGIN_AGAIN);
        self.site.run_block_on(&delete, &HOSTS);
        self.set_up("--replace");
        self.adopt();
    }

    async fn move_the_applications(&mut self) {
        let sentinels = self.list_of(HOSTS, 27000);
        self.applications[0].use_sentinels(&sentinels).await;
        if self.is_master_alive() {
            let (is_safe, printed) = self.check();
            assert!(!is_safe, "{printed}");
            assert_contains(&printed, &["10.0.0.100 as user shop (connections: 1"]);
        }
        self.reach(Death::OneApplicationMoved);
        self.applications[1].use_sentinels(&sentinels).await;
        if self.is_master_alive() {
            // The check can't vouch for a Sentinel that has died with its host.
            let expects_success = self.has_first_master();
            eventually("the check finds no direct client", SOON, || async {
                let (is_safe, printed) = self.check();
                ensure(
                    is_safe == expects_success && printed.contains("No client is"),
                    printed,
                )
            })
            .await;
        }
    }

    fn check(&self) -> (bool, String) {
        let [check] = blocks(MOVE);
        let line = self.site.localize(&self.with_master(&check).text);
        self.site.host(check.place()).try_run(&line)
    }

    async fn finish(mut self) -> Move {
        let [plan, install, stop_servers] = blocks(FINISH);
        self.site.run_block(&plan);
        self.site.run_block_on(&install, &HOSTS);
        self.on_old_hosts(&stop_servers);
        self.site.wait_until_well(2).await;
        self.wait_for_writes().await;
        self.assert_kept(HOSTS[0], 7000);
        self.print_pauses("to the end");
        if self.is_master_alive() && !HOSTS.contains(&self.master) {
            self.site.lose(&[self.master]);
        }
        self
    }

    /// Asserts that a server or proxy has the users, the parameters, and the writes that a proxy has acknowledged. It must have all writes
    /// unless the old master has died before the applications moved.
    fn assert_kept(&self, host: &str, port: u16) {
        let all = matches!(
            self.death,
            Death::Never | Death::SentinelsStopped | Death::HandedOver
        );
        for application in &self.applications {
            let command = format!("smembers {}", application.library);
            application.assert_kept(&old_deployment::ask(&self.site, host, port, &command), all);
        }
        // A stock replica gets no change of its master's users and parameters.
        old_deployment::assert_settings(&self.site, host, port, self.has_first_master());
        old_deployment::assert_databases_and_commands(|command| {
            old_deployment::ask(&self.site, host, port, command)
        });
    }

    fn print_pauses(&self, course: &str) {
        for application in &self.applications {
            let (library, pause) = (application.library, application.longest_pause_ms);
            println!(
                "longest pause of {library} ({course}, death: {:?}): {pause} ms",
                self.death
            );
        }
    }
}

#[tokio::test]
async fn applications_move_from_sentinel_and_back_without_losing_a_write() {
    let mut run = Move::until_handed_over(MASTER, Death::Never).await;
    run.assert_kept(HOSTS[1], 7000);
    run.print_pauses("to the handover");

    let [serve_again, start_sentinels, stop_redoubt, restore_quorum] = blocks(WAY_BACK);
    run.site.wait_until_well(2).await;
    run.site.run_block(&serve_again);
    run.on_old_hosts(&start_sentinels);
    run.use_old_sentinels().await;
    run.site.run_block_on(&stop_redoubt, &HOSTS);
    run.on_old_hosts(&restore_quorum);
    run.wait_for_writes().await;
    run.assert_kept(MASTER, 6379);
    run.print_pauses("there and back");
}

#[tokio::test]
#[ignore = "takes minutes: `make from-sentinel` runs it"]
async fn the_moved_deployment_changes_its_password_replaces_a_host_and_outlives_all_hosts() {
    let Move {
        mut applications,
        site,
        ..
    } = Move::until_handed_over(MASTER, Death::Never).await.finish().await;
    let mut deployment = Deployment::start_writing(site, ADMIN_LOGIN, &HOSTS).await;
    let old_password = passwords::change_with_a_replaced_host(&mut deployment).await;
    passwords::give_applications_their_own_user(&deployment).await;
    for command in ["set flushed 1", RENAMED] {
        assert_eq!(deployment.administer(&format!("-n 21 {command}")), "OK");
    }
    for application in &mut applications {
        application.wait_for_writes().await;
    }
    let applications = applications.map(Application::stop);

    recipes::all_hosts_are_lost(&mut deployment).await;
    for application in &applications {
        application.assert_kept(
            &deployment.administer(&format!("smembers {}", application.library)),
            true,
        );
    }
    old_deployment::assert_databases_and_commands(|command| deployment.administer(command));
    assert_eq!(deployment.administer(&format!("-n 21 {RENAMED}")), "OK");
    passwords::assert_refused(&deployment, &old_password);
}

/// The journal's copy of `default` then overrides the servers' files.
#[tokio::test]
#[ignore = "takes minutes: `make from-sentinel` runs it"]
async fn the_password_also_changes_if_redoubt_has_its_own_user() {
    let run = Move::until_handed_over_as(Some("ops"), MASTER, Death::Never).await;
    let site = run.finish().await.site;
    let mut deployment = Deployment::start_writing(site, ADMIN_LOGIN, &HOSTS).await;
    passwords::change_while_a_host_is_off(&mut deployment).await;
}

#[test]
fn every_command_of_the_guide_has_a_test() {
    let mut page = page();
    page.leave_to_other_tests(&[
        SET_UP,
        ADOPT,
        STOP_FAILOVERS,
        MOVE,
        HAND_OVER,
        FINISH,
        BEGIN_AGAIN,
        WAY_BACK,
    ]);
    page.assert_nothing_left();
}

macro_rules! moves_to_the_end {
    ($($test:ident: $master:expr, $death:ident;)*) => {$(
        #[tokio::test]
        #[ignore = "takes a minute: `make from-sentinel` runs it"]
        async fn $test() {
            Move::until_handed_over($master, Death::$death).await.finish().await;
        }
    )*};
}

moves_to_the_end! {
    the_old_hosts_are_also_the_new_hosts: HOSTS[0], Never;
    the_old_master_dies_after_the_setup: MASTER, SetUp;
    the_old_master_dies_during_the_adoption: MASTER, UploadBegun;
    the_old_master_dies_after_the_adoption: MASTER, Adopted;
    the_old_master_dies_once_failovers_are_stopped: MASTER, FailoversStopped;
    the_old_master_dies_when_one_application_has_moved: MASTER, OneApplicationMoved;
    the_old_master_dies_once_the_sentinels_are_stopped: MASTER, SentinelsStopped;
    the_old_master_dies_after_the_handover: MASTER, HandedOver;
}
