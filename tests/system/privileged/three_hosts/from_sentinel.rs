//! A reader who follows docs/guides/sentinel.md moves from Sentinel and back, while redis-py and ioredis keep writing.
//!
//! Each run boots five machines, and takes about a minute. Each prints the longest pause of both libraries.

mod application;
mod old_deployment;

use super::site::{HOSTS, Naming, Site};
use crate::privileged::packages::SOON;
use crate::privileged::packages::page::{Block, Page};
use application::Application;
use old_deployment::{MASTER, OLD_HOSTS};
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
    /// The host of the master that the Sentinels name.
    master: &'static str,
}

fn page() -> Page {
    Page::read("../guides/sentinel.md")
}

fn blocks<const N: usize>(heading: &str) -> [Block; N] {
    page().take(heading)
}

impl Move {
    /// Follows the guide up to the end of the handover.
    async fn until_handed_over(death: Death) -> Move {
        let mut site = Site::boot(Naming::Ipv4).await;
        old_deployment::start(&mut site).await;
        let libraries = [("redis-py", "move_redis_py.py"), ("ioredis", "move_ioredis.cjs")];
        let mut run = Move {
            applications: libraries.map(|(library, file)| Application::start(library, file, site.admin())),
            site,
            death,
            master: MASTER,
        };
        run.use_old_sentinels().await;
        run.set_up("");
        if !run.reach(Death::SetUp) {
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

        let [stop_sentinels, hand_over] = blocks(HAND_OVER);
        run.on_old_hosts(&stop_sentinels);
        run.reach(Death::SentinelsStopped);
        if run.is_master_alive() {
            run.site.run_block(&hand_over);
        }
        run.reach(Death::HandedOver);
        run.wait_for_writes().await;
        assert_ne!(run.site.serving_host().await, HOSTS[0]);
        run
    }

    /// Kills the old master if `step` is this run's step for that.
    fn reach(&mut self, step: Death) -> bool {
        if step == self.death {
            self.site.kill(&[MASTER]);
        }
        step == self.death
    }

    fn is_master_alive(&self) -> bool {
        self.site.running().contains(&self.master)
    }

    fn on_old_hosts(&self, block: &Block) {
        let mut hosts = self.site.running();
        hosts.retain(|name| OLD_HOSTS.contains(name));
        self.site.run_block_on(block, &hosts);
    }

    fn with_master(&self, block: &Block) -> Block {
        block.replace_example(MASTER, self.master)
    }

    fn list_of(&self, hosts: [&str; 3], port: u16) -> String {
        self.site
            .localize(&hosts.map(|host| format!("{host}:{port}")).join(","))
    }

    async fn use_old_sentinels(&mut self) {
        let sentinels = self.list_of(OLD_HOSTS, 26379);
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
        self.site.run_block(&self.with_master(&plan));
        let install = install.with_text(format!("{} {install_flags}", install.text));
        println!("{}", self.site.run_block_on(&install, &HOSTS));
    }

    fn adopt(&self) {
        let [adopt] = blocks(ADOPT);
        let printed = self.site.run_block(&self.with_master(&adopt));
        assert_contains(&printed, &["-p 26379 sentinel set orders quorum 99"]);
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
            let expects_success = self.master == MASTER;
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

    async fn finish(mut self) {
        let [plan, install, stop_servers] = blocks(FINISH);
        self.site.run_block(&plan);
        self.site.run_block(&install);
        self.on_old_hosts(&stop_servers);
        self.site.wait_until_well(2).await;
        self.wait_for_writes().await;
        self.assert_kept(HOSTS[0], 7000);
        self.print_pauses("to the end");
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
        old_deployment::assert_settings(&self.site, host, port, self.master == MASTER);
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
    let mut run = Move::until_handed_over(Death::Never).await;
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
    ($($test:ident: $death:ident,)*) => {$(
        #[tokio::test]
        #[ignore = "takes a minute: `make from-sentinel` runs it"]
        async fn $test() {
            Move::until_handed_over(Death::$death).await.finish().await;
        }
    )*};
}

moves_to_the_end! {
    the_old_master_lives_to_the_end: Never,
    the_old_master_dies_after_the_setup: SetUp,
    the_old_master_dies_after_the_adoption: Adopted,
    the_old_master_dies_once_failovers_are_stopped: FailoversStopped,
    the_old_master_dies_when_one_application_has_moved: OneApplicationMoved,
    the_old_master_dies_once_the_sentinels_are_stopped: SentinelsStopped,
    the_old_master_dies_after_the_handover: HandedOver,
}
