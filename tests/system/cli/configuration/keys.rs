//! Puts a mistake into each key of each program's sample file, one key at a time. Also tests the older names of renamed keys.

use super::{PROGRAMS, run, sample, uncomment_keys, write_config};

/// If a configuration key ends in one of these words, its value is a name or a path. Any text is then a valid value.
const FREE_TEXT: [&str; 17] = [
    "name",
    "user",
    "master",
    "prefix",
    "dir",
    "file",
    "ca",
    "cert",
    "key",
    "server",
    "module",
    "archive",
    "declaration",
    "members",
    "etcd",
    "command",
    "interface",
];

#[tokio::test]
async fn the_error_names_each_wrong_key_of_the_sample() {
    let dir = tempfile::tempdir().unwrap();
    let mut checked = 0;
    for (program, _) in PROGRAMS {
        let sample = uncomment_keys(&sample(program).await);
        for (index, line) in sample
            .lines()
            .enumerate()
            .filter(|(_, line)| !line.starts_with('#'))
        {
            let Some((key, value)) = line.split_once(" = ") else {
                continue;
            };
            let number = index + 1;
            let mut letters: Vec<char> = key.chars().collect();
            letters.remove(key.len() / 2);
            let typo = String::from_iter(letters);
            let mut mistakes = vec![
                (
                    format!("{typo} = {value}"),
                    format!("unknown key {typo:?} in line {number}: did you mean {key:?}?"),
                ),
                (
                    format!("{key} = {{ a = 1 }}"),
                    format!("{key:?} in line {number} takes"),
                ),
            ];
            if !FREE_TEXT.contains(&key.rsplit('-').next().unwrap()) {
                mistakes.push((
                    format!("{key} = 'not this!'"),
                    format!("{key:?} in line {number} can't be"),
                ));
            }
            for (wrong, expected) in mistakes {
                let mut lines: Vec<_> = sample.lines().collect();
                lines[index] = &wrong;
                let file = write_config(&dir, &lines.join("\n"));
                let (code, printed) = run(program, &["--check-config", "--config", &file], &[]).await;
                assert!(
                    code == 2 && printed.contains(&expected) && printed.lines().count() == 1,
                    "{program}, {wrong}: {printed}"
                );
            }
            checked += 1;
        }
    }
    assert!(checked > 100, "only {checked} keys were found");
}

#[tokio::test]
async fn renamed_settings_keep_their_older_flag_variable_and_key() {
    let dir = tempfile::tempdir().unwrap();
    let [node, _, replay, ..] = PROGRAMS;
    for ((program, table), older, value) in [
        (node, "segment-bytes", "1MiB"),
        (node, "fold-at-bytes", "1MiB"),
        (node, "fold-at-editlogs", "7"),
        (replay, "fold", "off"),
        (replay, "fold-dir", "/somewhere"),
        (replay, "fold-bytes-per-second", "1MiB"),
    ] {
        let newer = older.replace("fold", "compact").replace("segment", "editlog");
        let check = async |keys: &str, flags: &[&str]| {
            let file = write_config(&dir, &format!("endpoints = 'a:1'\n[{table}]\nname = 'n'\n{keys}"));
            let args = [&["--check-config", "--config", &file], flags].concat();
            run(program, &args, &[("REDOUBT_NODE_DIR", "d")]).await
        };
        for (key, flag) in [(older, &*newer), (&*newer, older)] {
            for flags in [&[][..], &[&*format!("--{flag}={value}")]] {
                let (code, printed) = check(&format!("{key} = '{value}'"), flags).await;
                assert_eq!(code, 0, "{printed}");
            }
            let variable = format!("redoubt-{table}-{key}").to_uppercase().replace('-', "_");
            let (_, help) = run(program, &["--help"], &[(&variable, value)]).await;
            assert!(help.contains(&format!("{variable}={value}")), "{help}");
        }
        let (code, printed) = check(&format!("{older} = '{value}'\n{newer} = '{value}'"), &[]).await;
        assert!(code == 2 && printed.contains("is another name for"), "{printed}");
    }
}
