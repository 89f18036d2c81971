//! No secret appears in a log, in `ps`, in `redoubt status`, on a metrics port or in an error.

use crate::cli::configuration::run;
use crate::support::lone_service::{SERVICES, SOON, Service, get, wait_for_program_log, words};
use crate::support::second_proxy::start_without_proxy;
use redoubt_tests::{
    Authority, ClientProgram, Options, Program, Server, eventually, free_address, free_port,
    redoubt_with_env, tail_of, try_connect_as, try_exec, try_query,
};
use std::fs;
use std::path::Path;

/// Every secret in these tests contains this string. The deliberately wrong passwords contain it too.
const SECRET: &str = "hunter2";

fn assert_clean(source: &str, text: &str) {
    assert!(!text.is_empty(), "{source} shows nothing");
    // Libraries also print bytes as a list of numbers.
    let numbers = format!("{:?}", SECRET.as_bytes());
    let leak = text
        .lines()
        .find(|line| line.contains(SECRET) || line.contains(numbers.trim_matches(['[', ']'])));
    assert_eq!(leak, None, "{source} shows a secret");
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
            for (code, output) in refusals {
                assert_eq!(code, 2, "{output}");
                assert_clean(&flag, &output);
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
            let (_, output) = run(program, &check, &[]).await;
            assert!(output.contains("line 1"), "{output}");
            assert_clean(program, &output);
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
        s3.wait_for_line("serving", SOON).await.pop().unwrap()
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
    let cluster = start_without_proxy(Options::default().arg("replay", "--compact=off")).await;
    env.push(("REDOUBT_ENDPOINTS", cluster.endpoints().join(",")));
    let start = |log: &str, name: &str, line: String, more: &[(&'static str, String)]| {
        Program::start_with_env(
            &[&env[..], more].concat(),
            name,
            &words(&line),
            &dir.path().join(log),
        )
    };

    let (replay_port, port, metrics) = (free_port(), free_port(), free_address());
    let line = format!(
        "--archive-every 1s --name own --listen 127.0.0.1:{replay_port} --compact-dir {at} --replica-password-file {at}/right \
         --listen-password-file {at}/right"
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
    wait_for_program_log(&refused_proxy, "WRONGPASS").await;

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
    wait_for_program_log(&refused_sink, "`ps` shows the password").await;
    wait_for_program_log(&refused_sink, "WRONGPASS").await;
    assert_clean("a refused replay", &refused_sink.log());

    // Run a compaction, because a compaction logs in to the replica with the password.
    cluster.compact().await;
    eventually("the archive in the status", SOON, || async {
        let (_, status, _) = redoubt_with_env(&env, &["status"]).await;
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
            "not a valid archive location",
        ),
        (
            &*format!("restore --to-offset {tail} --keep --dir {at} {wrong}"),
            "WRONGPASS",
        ),
    ] {
        let (_, out, err) = redoubt_with_env(&env, &words(line)).await;
        let output = out + &err;
        assert!(output.contains(shown), "{line}: {output}");
        assert_clean(line, &output);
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
    for node in cluster.components_of_kind("journal") {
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
    let open = format!("{tls} --allow-no-login");
    for (flags, warns) in [("", false), (&*open, true), (&*mutual, false)] {
        let replay = Service::start("redoubt-replay", flags).await;
        assert_eq!(replay.program.log().contains(WARNING), warns, "{flags}");
    }
    let line = format!(
        "--listen 0.0.0.0:0 --allow-no-login --compact off --endpoints {}",
        free_address()
    );
    let replay = Program::start("redoubt-replay", &words(&line), &dir.path().join("log"));
    wait_for_program_log(&replay, WARNING).await;
}

#[tokio::test]
async fn a_key_without_line_breaks_is_not_quoted() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = Authority::new(dir.path(), "ca").sign("admin");
    let unused_address = free_address();
    let line = format!(
        "status --endpoints {unused_address} --cluster-ca {cert} --cluster-cert {cert} --cluster-key {key}"
    );
    for end in ["", " -----END PRIVATE KEY-----"] {
        fs::write(&key, format!("-----BEGIN PRIVATE KEY----- {SECRET}{end}")).unwrap();
        let (_, output) = run("redoubt", &words(&line), &[]).await;
        assert!(output.contains(&key), "{output}");
        assert_clean("a bad key", &output);
    }
}
