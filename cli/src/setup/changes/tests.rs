use super::*;
use crate::args::Setup;
use crate::setup::choices::Choices;
use crate::setup::host::Host;
use crate::setup::plan::{self, Secrets};
use clap::{Args, FromArgMatches};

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
