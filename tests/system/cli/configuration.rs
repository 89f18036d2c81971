//! One configuration file serves all programs of a host. The programs validate it and apply it, and `--print-config` describes
//! every key.

mod keys;

use redoubt_tests::{Program, binary, free_address, redoubt, redoubt_until_success};
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

/// Each program, with the name of its table in the configuration file.
const PROGRAMS: [(&str, &str); 6] = [
    ("redoubt-journal", "node"),
    ("redoubt-proxy", "proxy"),
    ("redoubt-replay", "replay"),
    ("redoubt-agent", "agent"),
    ("redoubt-operator", "operator"),
    ("redoubt", "cli"),
];

/// Runs a program until it exits. Returns its exit code and all its output.
pub(crate) async fn run(program: &str, args: &[&str], variables: &[(&str, &str)]) -> (i32, String) {
    let mut command = Command::new(binary(program));
    command.args(args).envs(variables.iter().copied());
    let ended = tokio::time::timeout(Duration::from_secs(20), command.kill_on_drop(true).output()).await;
    let output = ended.expect("it ends").expect("it runs");
    let printed = [output.stdout, output.stderr].concat();
    (
        output.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&printed).into_owned(),
    )
}

async fn sample(program: &str) -> String {
    let (code, sample) = run(program, &["--print-config"], &[]).await;
    assert_eq!(code, 0, "{program}: {sample}");
    sample
}

fn write_config(dir: &tempfile::TempDir, text: &str) -> String {
    let path = dir.path().join("redoubt.toml");
    std::fs::write(&path, text).expect("a temporary file");
    path.to_string_lossy().into_owned()
}

/// Uncomments the keys of a sample file.
fn uncomment_keys(sample: &str) -> String {
    let line = |line: &str| {
        let key = line
            .strip_prefix('#')
            .filter(|key| key.starts_with(|c: char| c.is_ascii_lowercase()));
        key.unwrap_or(line).to_owned() + "\n"
    };
    sample.lines().map(line).collect()
}

#[tokio::test]
async fn print_config_prints_a_valid_file_with_every_default() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (program, table) in PROGRAMS {
        let sample = sample(program).await;
        assert!(sample.contains(&format!("\n[{table}]\n")), "{program}: {sample}");
        let needed: &[&str] = match program {
            "redoubt-journal" | "redoubt-agent" => &["--name", "a", "--dir", "d"],
            "redoubt" => &[],
            _ => &["--endpoints", "a:1"],
        };
        for text in [uncomment_keys(&sample), sample] {
            let file = write_config(&dir, &text);
            let args = [&["--check-config", "--config", &file], needed].concat();
            let (code, printed) = run(program, &args, &[]).await;
            assert_eq!(
                (code, &*printed),
                (0, &*format!("{file} is valid for {program}\n")),
                "{text}"
            );
        }
    }
}

#[tokio::test]
async fn print_config_has_a_key_for_every_flag() {
    const NO_KEYS: [&str; 5] = ["help", "version", "config", "check-config", "print-config"];
    let mut checked = 0;
    for (program, _) in PROGRAMS {
        let sample = sample(program).await;
        let (_, help) = run(program, &["--help"], &[]).await;
        let lines = help.lines().filter_map(|line| line.strip_prefix("      --"));
        for flag in lines.filter_map(|line| line.split([' ', '[']).next()) {
            let has_key = NO_KEYS.contains(&flag) || sample.contains(&format!("\n#{flag} = "));
            assert!(has_key, "{program} prints no key for --{flag}");
            checked += 1;
        }
    }
    assert!(checked > 100, "only {checked} flags were found");
}

#[tokio::test]
async fn a_single_file_configures_a_node_and_the_command_line() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let address = free_address();
    let data = dir.path().join("data");
    let text = format!(
        "endpoints = ['{address}']\n[node]\nname = 'of-the-file'\nlisten = '{address}'\ndir = '{}'\neditlog-bytes = '1MiB'\n[cli]\noutput = 'json'\n",
        data.display()
    );
    let file = write_config(&dir, &text);
    let log = dir.path().join("log");
    let _node = Program::start("redoubt-journal", &["--config", &file], Path::new(&log));
    redoubt_until_success(&["bootstrap", "--config", &file], Duration::from_secs(20)).await;
    let out = redoubt_until_success(&["--config", &file, "status"], Duration::from_secs(20)).await;
    let view: serde_json::Value = serde_json::from_str(&out).expect("an object, as [cli] says");
    assert_eq!(view["nodes"][0]["name"], "of-the-file");
    let (_, out, _) = redoubt(&["--config", &file, "status", "--output", "table"]).await;
    assert!(!out.starts_with('{'), "{out}");
}

#[tokio::test]
async fn a_flag_wins_over_a_variable_and_a_variable_over_the_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // Nothing listens on these addresses, so the error shows which one was used.
    let (file_address, variable_address, flag_address) = (free_address(), free_address(), free_address());
    let text = format!("endpoints = '{file_address}'\n[proxy]\nlease-ms = '1s'\n[cli]\noutput = 'json'");
    let file = write_config(&dir, &text);
    let file = ("REDOUBT_CONFIG", &*file);
    let variables = [("REDOUBT_ENDPOINTS", &*variable_address), file];
    let (_, printed) = run("redoubt", &["status"], &[file]).await;
    assert!(printed.contains(&file_address), "{printed}");
    let (_, printed) = run("redoubt", &["status"], &variables).await;
    assert!(
        printed.contains(&variable_address) && !printed.contains(&file_address),
        "{printed}"
    );
    let (_, printed) = run("redoubt", &["status", "--endpoints", &flag_address], &variables).await;
    assert!(
        printed.contains(&flag_address) && !printed.contains(&variable_address),
        "{printed}"
    );
    // `verify` checks the given directory, although the file names nodes.
    let (_, printed) = run("redoubt", &["verify", "/nonexistent"], &variables).await;
    assert!(
        printed.contains("/nonexistent") && !printed.contains("cannot be used"),
        "{printed}"
    );
    // A variable such as `REDOUBT_PROXY_LEASE_MS` works even though the definition of its flag names no variable.
    let bad = [("REDOUBT_PROXY_LEASE_MS", "1h"), file];
    let (code, printed) = run("redoubt-proxy", &["--check-config"], &bad).await;
    assert!(code == 2 && printed.contains("3600000 is not in"), "{printed}");
    let (code, printed) = run("redoubt-proxy", &["--check-config", "--lease-ms", "2s"], &bad).await;
    assert_eq!(code, 0, "{printed}");
    // An empty variable counts as unset.
    let nothing = [("REDOUBT_PROXY_LEASE_MS", ""), ("REDOUBT_TLS_LISTEN", ""), file];
    let (code, printed) = run("redoubt-proxy", &["--check-config"], &nothing).await;
    assert_eq!(code, 0, "{printed}");
}

#[tokio::test]
async fn a_bad_key_stops_only_the_program_that_it_belongs_to() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = write_config(
        &dir,
        "endpoints = 'a:1'\n\n[proxy]\nlsten = '127.0.0.1:0'\n[replay]\nname = 'r'\n",
    );
    for args in [&["--config", &*file][..], &["--check-config", "--config", &*file]] {
        let (code, printed) = run("redoubt-proxy", args, &[]).await;
        let expected = format!("error: {file}: unknown key \"lsten\" in line 4: did you mean \"listen\"?\n");
        assert_eq!((code, printed), (2, expected));
    }
    let (code, printed) = run("redoubt-replay", &["--check-config", "--config", &file], &[]).await;
    assert_eq!(code, 0, "{printed}");
    let file = write_config(&dir, "endpoints = 'a:1'\n[proxy]\ntls-cert = 'a.pem'\n");
    let (code, printed) = run("redoubt-proxy", &["--config", &file], &[]).await;
    let expected = format!("If you did not pass a flag named above, it may be set in {file}.");
    assert!(
        code == 2 && printed.contains("--tls-listen") && printed.contains(&expected),
        "{printed}"
    );
}

#[tokio::test]
async fn a_file_and_variables_complete_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let text = "endpoints = ['127.0.0.1:1']\ncluster-ca = 'missing-ca.pem'\nmetrics-token-file = 'token'\n";
    let file = write_config(&dir, text);
    let variables = [
        ("REDOUBT_CONFIG", &*file),
        ("REDOUBT_CLUSTER_CERT", "cert.pem"),
        ("REDOUBT_CLUSTER_KEY", "key.pem"),
    ];
    let (_, printed) = run("redoubt", &["status"], &variables).await;
    assert!(printed.contains("missing-ca.pem: No such file"), "{printed}");
    // The file sets `metrics-token-file` for all programs. A service that serves no metrics must still accept the file.
    let (code, printed) = run("redoubt-proxy", &["--check-config"], &variables).await;
    assert_eq!(code, 0, "{printed}");
}

#[tokio::test]
async fn redoubt_operator_passes_all_arguments_on() {
    let dir = tempfile::tempdir().unwrap();
    let file = write_config(&dir, "[operator]\nnme = 'op-1'\n");
    let rows: [(&[&str], &[&str]); 5] = [
        (&[], &["--help"]),
        (&[], &["plan", "--help"]),
        (&[], &["--config", &file, "plan"]),
        (&["--config", &file], &["plan"]),
        (&["--cluster-ca", "operator", "--cluster-key=k"], &["--version"]),
    ];
    for (before, after) in rows {
        assert_eq!(
            run("redoubt", &[before, &["operator"], after].concat(), &[]).await,
            run("redoubt-operator", &[before, after].concat(), &[]).await
        );
    }
    let (_, printed) = run("redoubt", &["tail", "--journal", "operator", "--help"], &[]).await;
    assert!(printed.contains("Usage: redoubt tail"), "{printed}");
}
