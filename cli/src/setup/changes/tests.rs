use super::*;
use crate::args::Setup;
use crate::setup::choices::Choices;
use crate::setup::host::Host;
use crate::setup::plan::{self, Secrets};
use clap::{Args, FromArgMatches};
use redoubt_resp::configuration::Lines;

const AUTHORITY: &str = "-----BEGIN CERTIFICATE-----\nours\n-----END CERTIFICATE-----\n";

/// Returns the files and the units of the host `c`, after one run of `redoubt setup` for each of `runs`.
fn planned(runs: &[&str], secrets: &Secrets) -> (Texts, &'static [Unit]) {
    let merge = |last: Option<Choices>, run: &&str| {
        let line = ["setup", "dir"].into_iter().chain(run.split_whitespace());
        let matches = Setup::augment_args(clap::Command::new("setup")).try_get_matches_from(line);
        let args = Setup::from_arg_matches(&matches.unwrap()).unwrap();
        Some(Choices::merge(last.as_ref(), None, &args).unwrap())
    };
    let (choices, host) = (runs.iter().fold(None, merge).unwrap(), Host::parse("c").unwrap());
    let mut files = plan::host_files(&choices, secrets, &host);
    files.insert(CA.to_owned(), AUTHORITY.to_owned());
    (files, Unit::of(&choices, &host))
}

const FIRST: &str = "a b c --archive s3://bucket/path";

#[test]
fn only_the_units_whose_settings_change_are_stopped() {
    use Unit::{Proxy, Replay, Server, Ui};
    let (installed, _) = planned(&[FIRST], &Secrets::default());
    let cases: [(&str, &[Unit]); 7] = [
        ("--renew", &[]),
        ("--plain", &[Proxy]),
        ("--archive s3://other/path", &[Replay]),
        ("--archive /mnt/archive", &[Replay]),
        ("--server valkey-server", &[Replay, Server, Proxy]),
        ("a d c", &[Ui, Replay, Proxy]),
        ("--cells 2", &[Ui, Replay, Server, Proxy]),
    ];
    for (change, expected) in cases {
        let (new, wanted) = planned(&[FIRST, change], &Secrets::default());
        assert_eq!(units_to_stop(&installed, &new, wanted), expected, "{change}");
    }
    let rotated = Secrets {
        app_password: "new".to_owned(),
        archive_variables: vec![("AWS_ACCESS_KEY_ID".to_owned(), "new".to_owned())],
        ..Secrets::default()
    };
    let (new, wanted) = planned(&[FIRST], &rotated);
    assert_eq!(units_to_stop(&installed, &new, wanted), [Replay]);
}

#[test]
fn other_lines_restart_the_server_but_another_order_does_not() {
    let with = |lines: &str| {
        let secrets = Secrets {
            server_lines: Lines::parse(lines).unwrap(),
            ..Secrets::default()
        };
        planned(&[FIRST], &secrets).0
    };
    let stopped = |old: &Texts, new: &Texts| units_to_stop(old, new, &Unit::ALL);
    for (old, new) in [
        ("", "databases 32"),
        ("rename-command SWAPDB a", "rename-command SWAPDB b"),
    ] {
        assert_eq!(stopped(&with(old), &with(new)), [Unit::Server, Unit::Proxy]);
        assert!(makes_cells_differ(&with(old), &with(new)));
    }
    assert_eq!(
        stopped(&with(""), &with("loadmodule /m.so")),
        [Unit::Replay, Unit::Server, Unit::Proxy]
    );
    let mut reversed = with("");
    let text = Vec::from_iter(reversed[SERVER_CONFIG].lines().rev()).join("\n");
    reversed.insert(SERVER_CONFIG.to_owned(), text);
    assert_eq!(stopped(&reversed, &with("")), []);
}

#[test]
fn a_host_may_skip_steps_of_a_passwords_change_but_never_go_back() {
    let (mut secrets, mut folders) = (Secrets::default(), Vec::new());
    let mut record = |secrets: &Secrets| {
        let (mut files, _) = planned(&[FIRST], secrets);
        files.insert(FORMER_PASSWORDS.to_owned(), secrets.former_passwords.to_string());
        folders.push(files);
    };
    secrets.password = "first".to_owned();
    record(&secrets);
    for new in ["#second", "#third"] {
        secrets.former_passwords.begin_change(&secrets.password);
        secrets.password = new.to_owned();
        record(&secrets);
        secrets.former_passwords.finish_change();
        record(&secrets);
    }
    for (index, old) in folders.iter().enumerate() {
        for new in &folders[index + 1..] {
            assert_eq!(check(old, new, true), Ok(true));
            assert!(check(old, new, false).unwrap_err().contains("--replace"));
            assert!(check(new, old, true).unwrap_err().contains("the folder is older"));
            let replay = (old[PASSWORD] != new[PASSWORD]).then_some(Unit::Replay);
            assert_eq!(units_to_stop(old, new, &Unit::ALL), Vec::from_iter(replay));
        }
    }
}

#[test]
fn only_the_sample_is_overwritten_without_the_flag() {
    let (new, _) = planned(&[FIRST], &Secrets::default());
    let sample = include_str!("../../../../packaging/etc/redoubt.toml");
    let with_config = |text: &str| Texts::from([(CONFIG.to_owned(), text.to_owned())]);
    for installed in [Texts::new(), with_config(sample), new.clone()] {
        assert_eq!(check(&installed, &new, false), Ok(false));
    }
    let by_hand = with_config(&sample.replace("#name", "name"));
    let error = check(&by_hand, &new, false).unwrap_err();
    assert!(
        error.contains("/etc/redoubt/redoubt.toml: add --replace"),
        "{error}"
    );
    assert_eq!(check(&by_hand, &new, true), Ok(true));
}

#[test]
fn no_flag_overwrites_an_authority_a_password_or_a_revocation() {
    let (files, _) = planned(&[FIRST], &Secrets::default());
    let with = |name: &str, text: &str| {
        let mut files = files.clone();
        files.insert(name.to_owned(), text.to_owned());
        files
    };
    let revoking = with(CA, &format!("{AUTHORITY}-----BEGIN X509 CRL-----\n"));
    for (installed, cause) in [
        (
            with(CA, &AUTHORITY.replace("ours", "theirs")),
            "another authority",
        ),
        (with(PASSWORD, "other\n"), "another password"),
        (revoking.clone(), "has revocations"),
    ] {
        let error = check(&installed, &files, true).unwrap_err();
        assert!(error.contains(cause), "{error}");
        assert_eq!(error.contains("move away"), error.contains("WITHOUT ITS DATA"));
    }
    assert_eq!(check(&files, &revoking, true), Ok(true));
}

#[test]
fn a_host_with_a_name_can_listen_on_ipv6_too() {
    let (mut files, _) = planned(&["10.0.0.0 b c --no-archive --plain"], &Secrets::default());
    plan::accept_ipv6(&mut files);
    let all = String::from_iter(files.into_values()).replace("10.0.0.0:7100", "kept");
    assert!(
        all.contains("kept") && all.contains("--listen [::]:7009") && !all.contains("0.0.0.0"),
        "{all}"
    );
}
