use super::*;

fn lines(text: &str) -> Lines {
    Lines::parse(text).unwrap()
}

#[test]
fn a_file_gives_only_its_lines_that_must_match() {
    let file = "# rename-command CONFIG \"\"\r\nmaxmemory 1gb\r\nrequirepass it's\r\n\tDatabases 8\r\ndatabases 32\r\n\
                rename-command keys ''\r\nrename-command FLUSHDB \"x \\\"7\"\r\nloadmodule \"/a b/bf.so\" KEY secret\r\n";
    let found = lines(file);
    assert_eq!(
        found.to_string(),
        "databases 32\nloadmodule \"/a b/bf.so\" KEY secret\nrename-command FLUSHDB \"x \\x227\"\nrename-command KEYS \"\"\n"
    );
    assert_eq!(Lines::from_setting(Some(&found.to_setting())), found);
    assert_eq!(
        found.redacted().join("; "),
        "databases 32; loadmodule \"/a b/bf.so\"; rename-command FLUSHDB NEW-NAME; rename-command KEYS \"\""
    );
    assert!(lines("databases 16\nhz 20").is_empty());
}

#[test]
fn an_invalid_line_is_named_without_its_secret() {
    for line in [
        "databases 0",
        "databases 3 2",
        "rename-command secret",
        "rename-command KEYS \"secret",
        "loadmodule",
    ] {
        let error = Lines::parse(line).unwrap_err();
        assert!(
            error.contains(&Lines::split(line).0) && !error.contains("secret"),
            "{error}"
        );
    }
}

#[test]
fn a_later_line_may_use_the_names_of_an_earlier_line() {
    let chained =
        lines("rename-command KEYS a\nrename-command A b\nrename-command TYPE t\nrename-command t type");
    assert_eq!(chained.to_string(), "rename-command KEYS b\n");
    let reused = "rename-command TYPE other\nrename-command KEYS TYPE\n";
    assert_eq!(lines(reused).to_string(), reused);
}

#[test]
fn an_unknown_name_survives_the_journal() {
    let mut found = Lines::default();
    found.renames.insert("flushdb", NewName::Unknown);
    let mut settings = Settings::default();
    settings.record(found.to_setting());
    assert_eq!(Lines::take_from(&mut settings).renames.unknown(), ["FLUSHDB"]);
    assert_eq!(settings.entries, []);
}

#[test]
fn redoubt_needs_some_commands_under_their_stock_names() {
    for (rename, is_usable) in [
        ("CONFIG x", false),
        ("CONFIG ''", false),
        ("DEL ''", false),
        ("EVAL x", false),
        ("EVAL ''", true),
        ("FLUSHALL x", true),
    ] {
        let why = lines(&format!("rename-command {rename}")).unusable();
        assert_eq!(why.is_none(), is_usable, "{rename}: {why:?}");
    }
}

#[test]
fn reports_show_a_missing_line_and_another_new_name() {
    let report = |text: &str| Vec::from_iter(lines(text).renames.report());
    let master = report("rename-command FLUSHDB secret\nrename-command KEYS ''");
    assert!(Renames::is_report(&master[0]) && !master[0].contains("secret"));
    let (renamed, disabled) = ("rename-command FLUSHDB NEW-NAME", "rename-command KEYS \"\"");
    for (standby, missing) in [
        ("", &[renamed, disabled][..]),
        ("rename-command FLUSHDB other\nrename-command KEYS ''", &[renamed]),
        ("rename-command keys ''\nrename-command flushdb SECRET", &[]),
    ] {
        assert_eq!(Difference::of(&master, &report(standby)).missing, missing);
    }
    assert_eq!(Difference::of(&[], &master).extra, [renamed, disabled]);
    let unknown = report(&format!("{UNKNOWN_NAME}FLUSHDB\nrename-command KEYS ''"));
    assert_eq!(Difference::of(&unknown, &master), Difference::default());
    assert_eq!(Difference::of(&master, &unknown).unconfirmed, [renamed]);
    let databases = |count: u32| [format!("databases={count}")];
    assert_eq!(
        Difference::of(&databases(32), &databases(16)).missing,
        ["databases 32"]
    );
    assert_eq!(
        Difference::of(&databases(16), &databases(32)).extra,
        ["databases 32"]
    );
    let many = |count| {
        report(&String::from_iter(
            (0..count).map(|n| format!("rename-command C{n:09} ''\n")),
        ))
    };
    assert!(many(300)[0].len() < 1000);
    assert_eq!(
        Difference::of(&many(300), &many(299)).missing,
        ["further rename-command lines"]
    );
}
