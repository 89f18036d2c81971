//! Causes each disaster of docs/run/disasters.md, follows its recipe, and checks that no acknowledged write is lost.

use super::deployment::Deployment;
use super::site::{HOSTS, Naming, Site};
use crate::privileged::packages::SOON;
use crate::privileged::packages::page::{Block, Page};
use redoubt_tests::{assert_contains, ensure, eventually};
use std::time::{Duration, Instant};

const KEY: &str = "A key was overwritten";
const FLUSH: &str = "The data was flushed";
const ONE_HOST: &str = "One host is lost";
const TWO_HOSTS: &str = "Two hosts are lost";
const RETURN: &str = "A lost host returns";
const MISSING: &str = "Writes are still missing";
const SAVED: &str = "Saved files";
const ALL_HOSTS: &str = "All hosts are lost";
pub(super) const HEADINGS: [&str; 8] = [KEY, FLUSH, ONE_HOST, TWO_HOSTS, RETURN, MISSING, SAVED, ALL_HOSTS];

pub(super) fn page() -> Page {
    Page::read("../run/disasters.md")
}

/// Puts the transaction before a line of `redoubt tail` into a command of the page.
fn before_line(restore: &Block, line: &str) -> Block {
    let txid = line
        .split_whitespace()
        .next()
        .and_then(|word| word.parse::<u64>().ok());
    let txid = txid.unwrap_or_else(|| panic!("{line:?} begins with no transaction number"));
    restore.replace_example("4710", &(txid - 1).to_string())
}

pub(super) fn a_key_was_overwritten(deployment: &Deployment) {
    let [find, restore] = page().take(KEY);
    for write in [
        "user:42 right",
        "user:420 older",
        "user:42 mistake",
        "user:420 newer",
    ] {
        assert_eq!(deployment.ask(&format!("set {write}")), "OK");
    }
    let history = deployment.site.run_block(&find);
    assert!(
        history.contains("right") && !history.contains("user:420"),
        "{history}"
    );
    let mistake = history.lines().find(|line| line.contains("mistake"));
    let restore = before_line(&restore, mistake.expect(&history));

    deployment
        .site
        .run_block(&restore.replace_example("--replace", "--replace --dry-run"));
    assert_eq!(deployment.ask("get user:42"), "mistake");
    println!("{}", deployment.site.run_block(&restore));
    assert_eq!(deployment.ask("mget user:42 user:420"), "right\nnewer");
    deployment.assert_nothing_lost();
}

/// Call it after [`a_key_was_overwritten`], whose values the report must not have.
pub(super) fn a_bug_is_reported(deployment: &Deployment) {
    let ([gather], site) = (
        Page::read("../run/troubleshooting.md").take("Reporting a bug"),
        &deployment.site,
    );
    site.run_block_on(&gather, &["a.example"]);
    let report = site.host("a.example").run("cat report.txt");
    assert_contains(&report, &["Redis server v=", "writer", "redoubt-proxy 0."]);
    let secrets = site
        .admin()
        .run("for file in prod/clients/password prod/admin/password; do cat $file; echo; done");
    for secret in secrets.split_whitespace().chain(["mistake", "PRIVATE KEY"]) {
        assert!(!report.contains(secret), "the report has {secret}");
    }
}

pub(super) async fn the_data_was_flushed(deployment: &Deployment) {
    let [find, restore] = page().take(FLUSH);
    for command in ["set rewritten old", "flushall", "set rewritten new"] {
        assert_eq!(deployment.ask(command), "OK");
    }
    deployment.wait_for_writes(&deployment.cells).await;
    let found = deployment.site.run_block(&find);
    let restore = before_line(&restore, found.lines().last().unwrap());
    let restore = restore.with_text(format!("{} || echo exit code $?", restore.text.trim_end()));
    let printed = deployment.site.run_block(&restore);
    assert!(
        printed.contains("conflict: kept \"rewritten\"") && printed.contains("exit code 1"),
        "{printed}"
    );
    assert_eq!(deployment.ask("get rewritten"), "new");
    deployment.assert_nothing_lost();
}

/// Loses `c.example`, and replaces it with a clean machine called `successor`.
pub(super) async fn one_host_is_lost(deployment: &mut Deployment, successor: &'static str) {
    let [mut plan, install, mut replace] = page().take(ONE_HOST);
    let commands: usize = [&plan, &install, &replace]
        .map(Block::count_commands)
        .iter()
        .sum();
    assert!(commands <= 5, "the recipe has {commands} commands");
    if successor != "c.example" {
        plan = plan.replace_example("prod", &format!("prod a.example b.example {successor}"));
        replace = replace.replace_example("c.example:7100", &format!("{successor}:7100"));
    }
    deployment.site.lose(&["c.example"]);
    deployment.wait_for_writes(&["a.example", "b.example"]).await;

    deployment.site.power_on(&[successor]);
    deployment.site.run_block(&plan);
    println!("{}", deployment.site.run_block_on(&install, &[successor]));
    deployment.site.run_block(&replace);
    if successor != "c.example" {
        deployment.install_changed_folders(&["a.example", "b.example"]);
    }
    deployment.cells = deployment.site.running();
    deployment.assert_whole().await;
}

/// The role of the surviving host's cell when the others are lost.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Survivor {
    Serves,
    StandsBy,
}

pub(super) async fn two_hosts_are_lost(deployment: &mut Deployment, survivor: Survivor) {
    let [_recover, _find, _restore, plan, install, add] = page().take(TWO_HOSTS);
    lose_two_hosts_that_were_ahead(deployment, survivor, Site::lose).await;
    recover_the_survivor(deployment, survivor).await;

    deployment.site.power_on(&["b.example", "c.example"]);
    for block in [&plan, &install, &add] {
        println!("{}", deployment.site.run_block(block));
    }
    move_saved_files(deployment).await;
}

/// The two hosts keep their disks, and so return as a majority of the old cluster.
pub(super) async fn two_lost_hosts_return(deployment: &mut Deployment) {
    let [_recover, _find, _restore, _plan, _install, add] = page().take(TWO_HOSTS);
    let [set_aside] = page().take(RETURN);
    let returning = ["b.example", "c.example"];
    lose_two_hosts_that_were_ahead(deployment, Survivor::Serves, Site::kill).await;
    recover_the_survivor(deployment, Survivor::Serves).await;

    deployment.site.power_on(&returning);
    deployment.wait_for_writes(&HOSTS).await;
    let site = &deployment.site;
    let (is_well, printed) = site.host("b.example").try_run("redoubt health");
    println!("{printed}");
    assert!(!is_well);
    assert_contains(&printed, &returning);
    let (is_installed, printed) = site
        .host("b.example")
        .try_run("redoubt setup --install b.example");
    assert!(!is_installed && !printed.contains("/var/lib"), "{printed}");
    assert_contains(&printed, &["several clusters", "`redoubt health`"]);

    site.run_block_on(&set_aside, &returning);
    site.run_block(&add);
    move_saved_files(deployment).await;
}

/// The survivor served, and was off while the others went on. The archive has most of their writes, and their journals have all.
pub(super) async fn the_survivor_was_down_first(deployment: &mut Deployment) {
    let [recover, _find, _restore, _plan, _install, add] = page().take(TWO_HOSTS);
    let ([set_aside], [from_archive, from_journal]) = (page().take(RETURN), page().take(MISSING));
    let others = ["b.example", "c.example"];
    deployment.hand_over_to("a.example").await;
    deployment.site.kill(&["a.example"]);
    deployment.wait_for_writes(&others).await;
    let archived = deployment.writer.acknowledged(deployment.site.admin());
    deployment.wait_until_archived().await;
    deployment
        .site
        .host("b.example")
        .run("systemctl stop redoubt-replay");
    deployment
        .site
        .host("c.example")
        .run("systemctl stop redoubt-replay");
    deployment.wait_for_writes(&others).await;
    deployment.site.kill(&others);

    deployment.site.power_on(&["a.example"]);
    let printed = deployment.site.run_block(&recover);
    let word_after = |text: &str| {
        printed
            .split_once(text)
            .unwrap()
            .1
            .split([',', '\n'])
            .next()
            .unwrap()
    };
    let (cluster, offset) = (word_after("OLD-ID is "), word_after("OFFSET is "));
    deployment.wait_for_writes(&["a.example"]).await;
    let lost = |deployment: &Deployment| deployment.writer.lost(deployment.site.admin(), "a.example");
    assert!(lost(deployment).iter().any(|key| archived.contains(key)));
    let from_archive = from_archive
        .replace_example("OLD-ID", cluster)
        .replace_example("OFFSET", offset);
    println!("{}", deployment.site.run_block(&from_archive));
    let left = lost(deployment);
    assert!(
        !left.is_empty() && left.iter().all(|key| !archived.contains(key)),
        "{left:?}"
    );

    deployment.site.power_on(&others);
    deployment.site.run_block_on(&set_aside, &others);
    deployment.site.run_block(&add);
    println!("{}", deployment.site.run_block(&from_journal));
    move_saved_files(deployment).await;
}

/// Ends a recovery. Each cell has saved its file by the time that it stands by again.
async fn move_saved_files(deployment: &mut Deployment) {
    let ([move_away], site) = (page().take(SAVED), &deployment.site);
    site.wait_for_output("health --standbys 2", "no problem but saved files", |health| {
        let problems = health["journals"][0]["verdict"]["problems"].as_array();
        problems.is_some_and(|all| all.iter().all(|it| it["kind"] == "saved_file"))
    })
    .await;
    site.run_block(&move_away);
    deployment.assert_whole().await;
}

async fn recover_the_survivor(deployment: &Deployment, survivor: Survivor) {
    let [recover, find, restore, _plan, _install, _add] = page().take(TWO_HOSTS);
    let (site, writer) = (&deployment.site, &deployment.writer);
    println!("{}", site.run_block(&recover));
    site.wait_for_output("health", "a cell that serves", |health| {
        health["level"] == "degraded"
    })
    .await;
    deployment.wait_for_writes(&["a.example"]).await;
    if survivor == Survivor::Serves {
        // The master goes on, and its proxy journals the missing writes again from the replication backlog.
        return deployment.assert_nothing_lost();
    }
    let lost = writer.lost(site.admin(), &deployment.any_cell());
    assert!(!lost.is_empty(), "the recovered journal should lack writes");

    let logged = site.run_block(&find);
    let file = logged.rsplit("restore --saved ").next().unwrap();
    let file = file.split_whitespace().next().unwrap();
    println!("{}", site.run_block(&restore.replace_example("FILE", file)));
    deployment.assert_nothing_lost();
}

/// Leaves only `a.example`, with acknowledged writes in its server that its node lacks.
async fn lose_two_hosts_that_were_ahead(
    deployment: &mut Deployment,
    survivor: Survivor,
    lose: fn(&mut Site, &[&str]),
) {
    let serves = deployment.site.serving_host().await == "a.example";
    match survivor {
        Survivor::Serves if !serves => deployment.hand_over_to("a.example").await,
        Survivor::StandsBy if serves => deployment.hand_over_to("b.example").await,
        _ => {}
    }
    deployment
        .site
        .host("a.example")
        .run("systemctl stop redoubt-journal");
    deployment.wait_for_writes(&HOSTS).await;
    if survivor == Survivor::Serves {
        lose(&mut deployment.site, &["b.example", "c.example"]);
        return;
    }
    // A standby's server gets a write only after it was acknowledged. The page allows the loss of such writes, so leave none on the way.
    let Deployment { site, writer, .. } = deployment;
    writer.pause(site.admin());
    let keys = writer.acknowledged(site.admin());
    let recent = &keys[keys.len().saturating_sub(100)..];
    let count = format!(
        "REDISCLI_AUTH=$(cat /etc/redoubt/secrets/password) redis-cli -p 7201 exists {}",
        recent.join(" ")
    );
    site.host("a.example")
        .wait_for_output(&count, &recent.len().to_string())
        .await;
    lose(site, &["b.example", "c.example"]);
    writer.resume(site.admin());
}

pub(super) async fn all_hosts_are_lost(deployment: &mut Deployment) {
    archive_everything(deployment).await;
    restore_on_clean_hosts(deployment);
    assert_everything_is_back(deployment).await;
}

pub(super) async fn the_folder_is_lost(deployment: &mut Deployment) {
    deployment.change_the_password().await;
    archive_everything(deployment).await;
    deployment.make_another_folder();

    // Neither a running host nor a replacement takes the new folder.
    deployment.site.lose(&["c.example"]);
    deployment.site.power_on(&["c.example"]);
    let replacement = deployment.site.host("c.example");
    replacement.run("apt install -y ./redoubt_*.deb redis-server");
    for name in ["a.example", "c.example"] {
        let line = format!("scp -r admin.example:prod/{name} . && redoubt setup --install {name}");
        let (is_installed, printed) = deployment.site.host(name).try_run(&line);
        assert!(!is_installed, "{printed}");
        assert_contains(&printed, &["another authority", "disasters.md"]);
    }
    replacement.run("test ! -e /etc/redoubt/tls/ca.pem");

    restore_on_clean_hosts(deployment);
    deployment.assert_refused(&deployment.site.admin().run("cat prod/clients/password"));
    deployment.reset_the_password();
    assert_everything_is_back(deployment).await;
}

/// Changes a user and a parameter, pauses the writer, and waits for the archive.
async fn archive_everything(deployment: &Deployment) {
    for change in [
        "acl setuser reports on '>secret' '~*' +@read",
        "config set maxmemory 1gb",
    ] {
        assert_eq!(deployment.administer(change), "OK");
    }
    deployment.writer.pause(deployment.site.admin());
    deployment.wait_until_archived().await;
    wait_until_settings_are_archived(deployment).await;
}

fn restore_on_clean_hosts(deployment: &mut Deployment) {
    let [plan, install, restore] = page().take(ALL_HOSTS);
    deployment.site.lose(&HOSTS);
    deployment.site.power_on(&HOSTS);
    deployment.site.run_block(&plan);
    let installed = deployment.site.run_block(&install);
    // The last host prints the page's command.
    let words = restore.text.lines().skip(1).flat_map(str::split_whitespace);
    let command = Vec::from_iter(words.filter(|word| *word != "\\")).join(" ");
    assert_contains(&installed, &["is EMPTY", &deployment.site.localize(&command)]);
    assert_eq!(deployment.administer("dbsize"), "0");
    let printed = deployment.site.run_block(&restore);
    println!("{printed}");
    assert_contains(&printed, &["the state is from", " ago"]);
}

async fn assert_everything_is_back(deployment: &Deployment) {
    deployment.writer.resume(deployment.site.admin());
    deployment.assert_whole().await;
    assert_eq!(deployment.administer("auth reports secret"), "OK");
    assert_eq!(
        deployment.administer("config get maxmemory"),
        "maxmemory\n1073741824"
    );
}

/// A replay uploads the users and parameters apart from the stream.
async fn wait_until_settings_are_archived(deployment: &Deployment) {
    let site = &deployment.site;
    let status = site.wait_for_output("status", "the cluster's id", |status| {
        status["cluster"].is_string()
    });
    let cluster = status.await["cluster"].as_str().unwrap().to_owned();
    let export = format!("redoubt settings export --archive s3://backups/redis --cluster {cluster} archived");
    let line = site.localize(&format!(
        "rm -f archived; {export} >/dev/null && grep -aq 1073741824 archived && echo archived"
    ));
    site.host("a.example").wait_for_output(&line, "archived").await;
}

/// This disaster needs no recipe. Only the master's replay reaches the master here, and it has no administrator's certificate.
#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn h36_a_command_that_fails_on_replicas_needs_no_administrator() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Names).await;
    deployment.ask("eval 'return redis.call(unpack(ARGV))' 0 BITFIELD k OVERFLOW FAIL INCRBY u8 0 -1");
    assert_eq!(deployment.ask("rename k x"), "OK");
    let began = Instant::now();
    eventually("the repair", SOON, || async {
        let events = deployment.redoubt("events");
        ensure(
            events.contains("the master's own dataset became the base"),
            events,
        )
    })
    .await;
    deployment.site.wait_until_well(2).await;
    assert!(began.elapsed() < Duration::from_secs(60), "{:?}", began.elapsed());
    deployment.site.kill(&HOSTS);
    deployment.site.power_on(&HOSTS);
    deployment.assert_whole().await;
    assert_eq!(deployment.ask("strlen x"), "1");
}
