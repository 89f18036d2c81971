//! Puts a mistake into each key of each program's sample file, one key at a time. Also tests which keys the help shows.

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
async fn the_short_help_of_a_service_shows_few_flags_and_the_long_help_shows_every_key() {
    for (program, _) in PROGRAMS.into_iter().filter(|(program, _)| *program != "redoubt") {
        let ((_, short), (_, long)) = (
            run(program, &["-h"], &[]).await,
            run(program, &["--help"], &[]).await,
        );
        let flags = short.lines().filter(|line| line.trim_start().starts_with("--"));
        assert!((10..=25).contains(&flags.count()), "{short}");
        assert!(
            short.contains("--cluster-ca <") && short.contains("'--help'"),
            "{short}"
        );
        let sample = uncomment_keys(&sample(program).await);
        let settings = sample.lines().filter(|line| !line.starts_with('#'));
        for (key, _) in settings.filter_map(|line| line.split_once(" = ")) {
            assert!(
                long.contains(&format!("  --{key}")),
                "{program} --help lacks {key}"
            );
        }
    }
}
