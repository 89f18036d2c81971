//! No secret appears in a log, in `ps`, in `redoubt status`, on a metrics port or in an error.

use crate::configuration::run;
use crate::services::{SERVICES, SOON, Service, get, logs, words};
use crate::standby::unserved;
use redoubt_tests::{
    Authority, ClientProgram, Options, Program, Server, eventually, free_address, free_port, redoubt_in,
    tail_of, try_connect_as, try_exec, try_query,
};
use std::fs;
use std::path::Path;

/// Every secret in these tests contains this string. The deliberately wrong passwords contain it too.
const SECRET: &str = "hunter2";

fn assert_clean(what: &str, text: &str) {
    assert!(!text.is_empty(), "{what} shows nothing");
    // Libraries also print bytes as a list of numbers.
    let numbers = format!("{:?}", SECRET.as_bytes());
    let leak = text
        .lines()
        .find(|line| line.contains(SECRET) || line.contains(numbers.trim_matches(['[', ']'])));
    assert_eq!(leak, None, "{what} shows a secret");
}

#[tokio::test]
async fn refused_values_and_help_show_no_secret() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let check = ["--check-config", "--config", file.path().to_str().unwrap()];
    let settings = [
        ("redoubt-replay", "replay", "into", "REDOUBT_INTO"),
        ("redoubt-replay", "replay", "endpoints", "REDOUBT_ENDPOINTS"),
        ("redoubt-proxy", "proxy", "upstream", "REDOUBT_UPSTREAM"),
    ];
    let values = [
        "redis://me:hunter2@localhost:0",
        "redis://:a b@hunter2/%@localhost/1",
        "redis://me:hunter2/x@localhost:0",
        "rdis://hunter2@localhost",
        "me:hunter2@localhost:1",
    ];
    for value in values {
        for (program, table, key, variable) in settings {
            fs::write(&file, "").unwrap();
            let flag = format!("--{key}={value}");
            let mut refusals = vec![
                run(program, &[&check[..], &[&*flag]].concat(), &[]).await,
                run(program, &[&check[..], &[value]].concat(), &[]).await,
                run(program, &check, &[(variable, value)]).await,
            ];
            for line in [
                format!("{key} = '{value}'"),
                format!("{key} = {value}"),
                format!("{key} = '{value}"),
            ] {
                fs::write(&file, format!("[{table}]\n{line}")).unwrap();
                refusals.push(run(program, &check, &[]).await);
            }
            for (code, said) in refusals {
                assert_eq!(code, 2, "{said}");
                assert_clean(&flag, &said);
            }
            for flag in ["--help", "--print-config"] {
                let variables = [
                    (variable, value),
                    ("REDOUBT_ARCHIVE", value),
                    ("REDOUBT_UPSTREAM_PASSWORD", SECRET),
                ];
                assert_clean(flag, &run(program, &[flag], &variables).await.1);
            }
        }
        for command in ["restore", "rebuild"] {
            assert_clean(command, &run("redoubt", &[command, "--into", value], &[]).await.1);
        }
    }
    for line in [
        &b"password = hunter2"[..],
        b"token = 'hunter2'",
        b"requirepass hunter2",
        b"into = 'hunter2\xe9'",
    ] {
        fs::write(&file, line).unwrap();
        for program in SERVICES {
            let (_, said) = run(program, &check, &[]).await;
            assert!(said.contains("line 1"), "{said}");
            assert_clean(program, &said);
        }
    }
}

#[tokio::test]
async fn running_programs_show_no_secret_at_any_log_level() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().display();
    fs::write(dir.path().join("right"), SECRET).unwrap();
    fs::write(dir.path().join("wrong"), "not-hunter2").unwrap();
    let mut s3 = ClientProgram::start("s3.py", &[]);
    let store = format!(
        "http://127.0.0.1:{}",
        s3.until("serving", SOON).await.pop().unwrap()
    );
    let env = [
        ("AWS_ENDPOINT_URL", &*store),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ACCESS_KEY_ID", "id-hunter2"),
        ("AWS_SECRET_ACCESS_KEY", "key-hunter2"),
        ("AWS_SESSION_TOKEN", "session-hunter2"),
        ("REDOUBT_UPSTREAM_PASSWORD", SECRET),
        ("REDOUBT_LOG", "trace"),
        ("RUST_LOG", "trace"),
    ];
    let mut env = env.map(|(name, value)| (name, value.to_owned())).to_vec();
    let args = vec![("replay", "--compact=off".to_owned())];
    let cluster = unserved(Options {
        args,
        ..Options::default()
    })
    .await;
    env.push(("REDOUBT_ENDPOINTS", cluster.endpoints().join(",")));
    let start = |log: &str, name: &str, line: String, more: &[(&'static str, String)]| {
        Program::start_in(
            &[&env[..], more].concat(),
            name,
            &words(&line),
            &dir.path().join(log),
        )
    };

    let (replay_port, port, metrics) = (free_port(), free_port(), free_address());
    let line = format!(
        "--archive-every 1s --name own --listen 127.0.0.1:{replay_port} --compact-dir {at} --replica-password-file {at}/right"
    );
    let replay = start(
        "replay",
        "redoubt-replay",
        line,
        &[(
            "REDOUBT_ARCHIVE",
            "s3://id:hunter2@archive/a?sig=hunter2".to_owned(),
        )],
    );
    let redis = Path::new("redis-server");
    let follow =
        format!("--replicaof 127.0.0.1 {replay_port} --masterauth {SECRET} --repl-diskless-sync-delay 0");
    let server = Server::start_with_password(redis, &words(&follow), SECRET).await;
    let _replica = Server::start_with_password(redis, &words(&follow), SECRET).await;
    let cell = format!("--upstream {} --replay 127.0.0.1:{replay_port}", server.address());
    let line =
        format!("{cell} --listen 127.0.0.1:{port} --metrics {metrics} --metrics-token-file {at}/right");
    let proxy = start("proxy", "redoubt-proxy", line, &[]);
    eventually("a write", SOON, || async {
        let mut client = try_connect_as(port, "", SECRET).await?;
        try_exec(&mut client, ("SET", "k", "v")).await
    })
    .await;
    assert!(try_connect_as(port, "", "not-hunter2").await.is_err());
    let line = format!("{cell} --name other --listen 127.0.0.1:0 --upstream-password-file {at}/wrong");
    let refused_proxy = start("refused-proxy", "redoubt-proxy", line, &[]);
    logs(&refused_proxy, "WRONGPASS").await;

    let target = Server::start_with_password(redis, &[], SECRET).await;
    let line = format!(
        "--into redis://{} --into-password-file {at}/right",
        target.address()
    );
    let sink = start("sink", "redoubt-replay", line, &[]);
    eventually("the write at the target", SOON, || async {
        let mut client = try_connect_as(target.port, "", SECRET).await?;
        try_query::<String>(&mut client, ("GET", "k")).await
    })
    .await;
    let wrong = format!("--into redis://:not-hunter2@{}", target.address());
    let refused_sink = start("refused-sink", "redoubt-replay", wrong.clone(), &[]);
    logs(&refused_sink, "`ps` shows the password").await;
    logs(&refused_sink, "WRONGPASS").await;
    assert_clean("a refused replay", &refused_sink.log());

    // Compaction logs in to the replica.
    cluster.fold().await;
    eventually("the archive in the status", SOON, || async {
        let (_, status, _) = redoubt_in(&env, &["status"]).await;
        status.contains("s3://").then_some(()).ok_or(status)
    })
    .await;
    let tail = tail_of(&cluster.journal(), SOON).await;
    for (line, shown) in [
        ("status", "s3://***@archive/a"),
        ("status --output json", "s3://***@archive/a"),
        ("archive verify s3://id:hunter2@missing/a", "missing"),
        (
            "archive verify s4://id:hunter2@archive/a",
            "no place for an archive",
        ),
        (
            &*format!("restore --to-offset {tail} --keep --dir {at} {wrong}"),
            "WRONGPASS",
        ),
    ] {
        let (_, out, err) = redoubt_in(&env, &words(line)).await;
        let said = out + &err;
        assert!(said.contains(shown), "{line}: {said}");
        assert_clean(line, &said);
    }
    for (path, token) in [
        ("/metrics", SECRET),
        ("/metrics", "not-hunter2"),
        ("/primary", ""),
    ] {
        assert_clean(path, &get(&metrics, path, token).await);
    }
    for program in [&replay, &proxy, &refused_proxy, &sink] {
        let command = fs::read_to_string(format!("/proc/{}/cmdline", program.pid())).unwrap();
        assert_clean("ps", &command);
        assert_clean(&command, &program.log());
    }
    for node in cluster.of_kind("journal") {
        assert_clean(&node.name, &cluster.log(&node.name));
    }
}

#[tokio::test]
async fn a_replay_warns_if_other_hosts_can_read_without_a_certificate() {
    const WARNING: &str = "can read all data";
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "replicas");
    let (cert, key) = authority.sign("replay");
    let tls = format!("--tls-listen 0.0.0.0:0 --tls-cert {cert} --tls-key {key}");
    let mutual = format!("{tls} --tls-client-ca {}", authority.ca());
    for (flags, warns) in [("", false), (&*tls, true), (&*mutual, false)] {
        let replay = Service::start("redoubt-replay", flags).await;
        assert_eq!(replay.program.log().contains(WARNING), warns, "{flags}");
    }
    let line = format!("--listen 0.0.0.0:0 --compact off --endpoints {}", free_address());
    let replay = Program::start("redoubt-replay", &words(&line), &dir.path().join("log"));
    logs(&replay, WARNING).await;
}

#[tokio::test]
async fn a_key_without_line_breaks_is_not_quoted() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = Authority::new(dir.path(), "ca").sign("admin");
    let nobody = free_address();
    let line =
        format!("status --endpoints {nobody} --cluster-ca {cert} --cluster-cert {cert} --cluster-key {key}");
    for end in ["", " -----END PRIVATE KEY-----"] {
        fs::write(&key, format!("-----BEGIN PRIVATE KEY----- {SECRET}{end}")).unwrap();
        let (_, said) = run("redoubt", &words(&line), &[]).await;
        assert!(said.contains(&key), "{said}");
        assert_clean("a bad key", &said);
    }
}
