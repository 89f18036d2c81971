use super::*;

fn lines(lines: &[&str]) -> Vec<String> {
    lines.iter().map(|line| (*line).to_owned()).collect()
}

#[test]
fn the_trial_listens_only_on_its_own_socket_and_finds_relative_files() {
    let config = lines(&[
        "unixsocket /run/live.sock",
        "TLS-PORT 7000",
        "aclfile 'my users'",
        "loadmodule m.so a",
    ]);
    assert_eq!(
        isolate(&config, Path::new("/data"))[2..],
        [
            "aclfile \"/data/my users\" ",
            "loadmodule m.so a",
            "port 0",
            "unixsocket trial.sock",
            "loglevel notice",
            "syslog-enabled no",
            "tls-port 0",
        ]
    );
    let with_authority = isolate(
        &lines(&["tls-port 1", "tls-ca-cert-file /ca.pem"]),
        Path::new("/data"),
    );
    assert_eq!(with_authority.last().unwrap(), "tls-replication yes");
}

#[test]
fn an_acl_file_must_define_the_default_user() {
    let config = lines(&["aclfile old", "ACLFILE 'my users'"]);
    let check = |users: &str| open_acl_file(&config, |path| (path == "my users").then(|| users.to_owned()));
    assert_eq!(check("user app on\n  user default on #9f86 +@all\n"), None);
    for users in ["", "user app on\n", "user default-2 on", "user Default on"] {
        assert!(
            check(users).unwrap().starts_with("config line 2 (aclfile)"),
            "{users}"
        );
    }
    assert_eq!(open_acl_file(&lines(&["hz 5"]), |_| Some(String::new())), None);
}

#[test]
fn a_refusal_names_the_directive_and_quotes_no_value() {
    let config = lines(&["hz 5", "requirpass hunter2", "user app hunter2"]);
    for (output, expected) in [
        (
            "Reading the configuration file, at line 2\n>>> 'requirpass hunter2'\nBad directive\n",
            "config line 2 (requirpass): Bad directive",
        ),
        (
            "Reading the configuration file, at line 3\n>>> 'user app hunter2'\nError in 'hunter2'\n",
            "config line 3 (user): the server refuses its value",
        ),
        (
            "1:M # Unresolved Configuration(s) Detected:\n1:M #  >>> 'requirpass hunter2'\n1:M # aborting\n",
            "config line 2 (requirpass): neither the server nor a module knows this directive",
        ),
    ] {
        assert_eq!(explain(&config, output).as_deref(), Some(expected));
    }
    assert_eq!(explain(&config, "can't run redis-server"), None);
}
