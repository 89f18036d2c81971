use super::*;
use clap::value_parser;
use redoubt_env::files::{RealFiles, write_private};

/// A program with every kind of flag.
#[derive(Debug, PartialEq, Parser)]
#[command(name = "redoubt-proxy")]
struct Args {
    /// The journal's nodes.
    #[arg(long, required = true, value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Where clients connect.
    #[arg(long, default_value = "127.0.0.1:7000")]
    listen: String,
    /// A server to write to instead.
    #[arg(long, conflicts_with = "listen")]
    into: Option<String>,
    /// In so many commands a second.
    #[arg(long, default_value_t = 100, requires = "into")]
    speed: u32,
    /// Over TLS.
    #[arg(long, requires = "tls_ca")]
    tls: bool,
    #[arg(long)]
    tls_ca: Option<PathBuf>,
    /// Whether it is fast.
    #[arg(long, default_value_t = true, action = ArgAction::Set)]
    fast: bool,
    /// What is left out (can be repeated).
    #[arg(long)]
    skip: Vec<String>,
    /// How long, milliseconds.
    #[arg(long, default_value_t = 3000, value_parser = milliseconds(value_parser!(u64).range(1000..=60_000)))]
    lease_ms: u64,
    /// How large, bytes.
    #[arg(long, value_parser = bytes(value_parser!(u32)))]
    part_bytes: Option<u32>,
    /// A variable that cargo sets for its tests.
    #[arg(long, env = "CARGO_PKG_NAME")]
    package: Option<String>,
}

/// Returns the settings from a file and a command line, or all their errors.
fn parse(file: &str, line: &str) -> Result<Args, String> {
    let command = command::<Args>(Program::Proxy);
    let file = File::parse(file.as_bytes()).map_err(|e| e.join("\n"))?;
    let problems = keys::problems(&file, &command, Program::Proxy);
    if !problems.is_empty() {
        return Err(problems.join("\n"));
    }
    merge(Program::Proxy, &file, line)
}

/// Merges `file` with a command line, given without the program's name.
fn merge<T: Parser>(program: Program, file: &File, line: &str) -> Result<T, String> {
    let command = command::<T>(program);
    let words = [program.binary()].into_iter().chain(line.split_whitespace());
    let line: Vec<OsString> = words.map(OsString::from).collect();
    let explicit = layers::ExplicitSettings::parse(&command, &line).map_err(|e| e.to_string())?;
    assert!(!explicit.is_on("check-config"));
    let matches = explicit.merge_file(command, line, program, file);
    matches
        .and_then(|m| T::from_arg_matches(&m))
        .map_err(|e| e.to_string())
}

#[test]
fn keys_are_flags_of_every_kind() {
    let file = r#"
        endpoints = ["a:1", "b:2"]
        [proxy]
        listen = "0.0.0.0:7000"
        tls = true
        tls-ca = "ca.pem"
        fast = false
        skip = ["FLUSHALL", "-x"]
        lease-ms = "2s"
        part-bytes = 67_108_864
        [replay]
        whatever = "is for replay to check"
    "#;
    let args = parse(file, "").unwrap();
    assert_eq!(args.endpoints, ["a:1", "b:2"]);
    assert_eq!(
        (&*args.listen, args.tls, args.fast),
        ("0.0.0.0:7000", true, false)
    );
    assert_eq!(args.skip, ["FLUSHALL", "-x"]);
    assert_eq!((args.lease_ms, args.part_bytes), (2000, Some(64 << 20)));
}

#[test]
fn precedence_is_flag_then_variable_then_file_then_default() {
    let file =
        "endpoints = 'a:1,b:2'\n[proxy]\nlisten = 'file:1'\npackage = 'of the file'\nskip = ['a', 'b']";
    let args = parse(file, "--listen flag:1 --endpoints c:3 --skip c").unwrap();
    assert_eq!(
        (&*args.listen, args.endpoints, args.skip),
        ("flag:1", vec!["c:3".to_owned()], vec!["c".to_owned()])
    );
    assert_eq!(args.package.as_deref(), Some("redoubt-config"), "the variable's");
    assert_eq!(args.lease_ms, 3000);
    let args = parse(file, "--package flag").unwrap();
    assert_eq!((&*args.listen, args.package.as_deref()), ("file:1", Some("flag")));
    assert_eq!(args.endpoints, ["a:1", "b:2"]);
}

#[test]
fn a_programs_table_overrides_the_shared_keys() {
    let file = "endpoints = 'a:1'\n[proxy]\nendpoints = 'b:2'\n[replay]\nendpoints = 'c:3'";
    assert_eq!(parse(file, "").unwrap().endpoints, ["b:2"]);
}

#[test]
fn a_key_that_conflicts_with_a_flag_is_ignored() {
    let file = "endpoints = 'a:1'\n[proxy]\nlisten = 'file:1'";
    assert_eq!(parse(file, "--into b:1").unwrap().into.as_deref(), Some("b:1"));
    let both = "endpoints = 'a:1'\n[proxy]\nlisten = 'file:1'\ninto = 'b:1'";
    let error = parse(both, "").unwrap_err();
    assert!(error.contains("cannot be used with"), "{error}");
}

/// A program with subcommands, like the CLI.
#[derive(Debug, PartialEq, Parser)]
#[command(name = "redoubt")]
struct Commands {
    #[command(subcommand)]
    command: TestCommand,
    /// For all of them.
    #[arg(
        long,
        global = true,
        env = "CARGO_PKG_VERSION",
        conflicts_with = "redis_module"
    )]
    cluster: Option<String>,
    #[arg(long, global = true)]
    redis_module: Vec<String>,
}

#[derive(Debug, PartialEq, clap::Subcommand)]
enum TestCommand {
    Verify {
        #[arg(required_unless_present = "endpoints", conflicts_with = "endpoints")]
        path: Option<String>,
        #[arg(long, env = "CARGO_PKG_NAME")]
        endpoints: Vec<String>,
        #[arg(long, default_value = "table")]
        output: String,
    },
    Restore {
        #[arg(long)]
        into: Option<String>,
    },
}

#[test]
fn subcommand_arguments_override_variables_and_keys() {
    let file = File::parse(b"redis-module = 'm'\n[cli]\noutput = 'json'\ninto = 'x'").unwrap();
    let command = command::<Commands>(Program::Cli);
    let problems = keys::problems(&file, &command, Program::Cli);
    assert_eq!(problems.len(), 1, "what a command does is no key: {problems:?}");
    let parse = |line| merge::<Commands>(Program::Cli, &file, line);
    let verify = |path: Option<&str>, endpoints: &[&str], output: &str| TestCommand::Verify {
        path: path.map(str::to_owned),
        endpoints: endpoints.iter().map(ToString::to_string).collect(),
        output: output.to_owned(),
    };
    let args = parse("verify").unwrap();
    assert_eq!(args.command, verify(None, &["redoubt-config"], "json"));
    assert_eq!(
        (args.cluster.as_deref(), &*args.redis_module),
        (Some(env!("CARGO_PKG_VERSION")), &[][..])
    );
    let args = parse("--redis-module n verify --output x -- dir").unwrap();
    assert_eq!(args.command, verify(Some("dir"), &[], "x"));
    assert_eq!((args.cluster, args.redis_module), (None, vec!["n".to_owned()]));
    assert_eq!(
        parse("restore").unwrap().command,
        TestCommand::Restore { into: None }
    );
}

/// A program whose first variable is invalid: it must be a number, and cargo sets it to a name.
#[derive(Debug, Parser)]
#[command(name = "redoubt-proxy")]
struct ArgsWithBadVariable {
    #[arg(long, env = "CARGO_PKG_NAME")]
    number: Option<u32>,
    #[arg(long, env = "CARGO_PKG_VERSION")]
    name: Option<String>,
    #[arg(long, conflicts_with = "number")]
    none: bool,
}

#[test]
fn a_bad_variable_is_reported_and_hides_no_later_variable() {
    let file = File::parse(b"[proxy]\nnumber = 1\nname = 'of the file'").unwrap();
    let parse = |line| merge::<ArgsWithBadVariable>(Program::Proxy, &file, line);
    let error = parse("").unwrap_err();
    assert!(
        error.contains("invalid value 'redoubt-config' for '--number"),
        "{error}"
    );
    let args = parse("--number 2").unwrap();
    assert_eq!(
        (args.number, args.name.as_deref()),
        (Some(2), Some(env!("CARGO_PKG_VERSION")))
    );
    let args = parse("--none").unwrap();
    assert_eq!(
        (args.number, args.name.as_deref(), args.none),
        (None, Some(env!("CARGO_PKG_VERSION")), true)
    );
}

#[test]
fn a_default_or_empty_key_counts_as_absent() {
    let file = "endpoints = 'a:1'\n[proxy]\nspeed = 100\nlisten = '127.0.0.1:7000'\ntls = false\ntls-ca = ''\nskip = []";
    assert_eq!(parse(file, "").unwrap(), parse("endpoints = 'a:1'", "").unwrap());
    assert!(parse(file, "--into b:1").is_ok());
    let error = parse("endpoints = 'a:1'\n[proxy]\nspeed = 99", "").unwrap_err();
    assert!(error.contains("--into"), "{error}");
}

#[test]
fn a_file_does_not_change_command_line_errors() {
    for (line, expected) in [
        ("", "--endpoints"),
        ("--lease-ms 3", "3 is not in 1000..=60000"),
        ("--lease-ms 3s3 --listen a", "not a duration"),
        ("--nothing", "unexpected argument"),
        ("--listen a --listen b", "cannot be used multiple times"),
        ("--listen", "a value is required"),
        ("--help", "Where clients connect"),
    ] {
        let error = parse("[proxy]\nlisten = 'file:1'", line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn file_errors_name_the_line_and_the_key() {
    for (file, expected) in [
        (
            "[proxy]\n\nlsten = 'a'",
            "unknown key \"lsten\" in line 3: did you mean \"listen\"?",
        ),
        (
            "endpoint = 'a'",
            "unknown key \"endpoint\" in line 1: did you mean \"endpoints\"?",
        ),
        (
            "[proxy]\nzzz = 1",
            "unknown key \"zzz\" in line 2: --print-config lists all keys",
        ),
        (
            "listen = 'a'",
            "\"listen\" in line 1 applies only to redoubt-proxy: move it below a line [proxy]",
        ),
        (
            "[proxi]",
            "unknown table [proxi] in line 1: did you mean [proxy]?",
        ),
        (
            "[redoubt-journal]",
            "unknown table [redoubt-journal] in line 1: did you mean [node]?",
        ),
        (
            "[journal]",
            "unknown table [journal] in line 1: did you mean [node]?",
        ),
        (
            "[postgres]",
            "unknown table [postgres] in line 1: the tables are [node], [proxy], [replay], [cli], [operator], [agent]",
        ),
        (
            "[proxy]\nlease-ms = 3",
            "\"lease-ms\" in line 2 can't be \"3\": 3 is not in 1000..=60000",
        ),
        (
            "[proxy]\nlease-ms = '3 parsecs'",
            "\"lease-ms\" in line 2 can't be \"3 parsecs\": \"3 parsecs\" is not a duration",
        ),
        (
            "[proxy]\npart-bytes = '5GiB'",
            "\"part-bytes\" in line 2 can't be \"5GiB\"",
        ),
        (
            "[proxy]\ntls = 'yes'",
            "\"tls\" in line 2 can't be \"yes\": write true or false",
        ),
        (
            "[proxy]\nfast = 1",
            "\"fast\" in line 2 can't be \"1\": write true or false",
        ),
        (
            "[proxy]\nlisten = ['a', 'b']",
            "\"listen\" in line 2 takes one value, not a list",
        ),
        (
            "[proxy]\nlisten = {a = 1}",
            "\"listen\" in line 2 takes a value, or a list of values",
        ),
        (
            "[proxy]\nlisten = 'a'\nLISTEN = 'b'",
            "\"listen\" in line 3 is already set in line 2",
        ),
        ("[proxy]\nconfig = 'a'", "unknown key \"config\" in line 2"),
    ] {
        let error = parse(file, "").unwrap_err();
        assert!(error.starts_with(expected), "{file:?}: {error}");
    }
    let all = parse("[proxy]\nlsten = 1\nlease-ms = 3", "").unwrap_err();
    assert_eq!(all.lines().count(), 2, "everything is told at once: {all}");
}

#[test]
fn the_parser_accepts_common_editor_variations() {
    let plain = "# Größe\nendpoints = \"a:1\"\n\n[proxy]\nlease-ms = 2000\n";
    let expected_file = File::parse(plain.as_bytes()).unwrap();
    for (variation, bytes) in [
        ("with a byte order mark", format!("\u{feff}{plain}").into_bytes()),
        (
            "with line ends of Windows",
            plain.replace('\n', "\r\n").into_bytes(),
        ),
        (
            "with line ends of old Macs",
            plain.replace('\n', "\r").into_bytes(),
        ),
        (
            "with blanks at line ends",
            plain.replace('\n', "  \t\n").into_bytes(),
        ),
        ("with tabs", plain.replace(" = ", "\t=\t").into_bytes()),
        ("without a last line end", plain.trim_end().as_bytes().to_vec()),
        (
            "in another case",
            plain
                .replace("lease-ms", "Lease_MS")
                .replace("[proxy]", "[Proxy]")
                .into_bytes(),
        ),
        (
            "in UTF-16",
            format!("\u{feff}{plain}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect(),
        ),
        (
            "in Latin-1",
            plain.chars().map(|c| u8::try_from(c).unwrap()).collect(),
        ),
    ] {
        assert_eq!(File::parse(&bytes).as_ref(), Ok(&expected_file), "{variation}");
    }
    assert_eq!(File::parse(b""), Ok(File::default()));
    assert_eq!(File::parse(b"\xef\xbb\xbf"), Ok(File::default()));
}

#[test]
fn an_unparsable_file_is_reported_with_the_cause() {
    let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for (bytes, expected) in [
        (utf16("endpoints = 'a'"), "UTF-16"),
        (
            b"\n[proxy]\nname = 'caf\xe9'".to_vec(),
            "\"name\" in line 3 is not saved as UTF-8",
        ),
        (
            b"\n[proxy]\nlisten = 127.0.0.1:7000 # all".to_vec(),
            "line 3 can't be understood: text must be in quotes, as in \"127.0.0.1:7000\"",
        ),
        (
            b"\n[proxy]\nlisten = \xe2\x80\x9ca\xe2\x80\x9d".to_vec(),
            "line 3 can't be understood: text must be in quotes, as in \"a\"",
        ),
        (
            b"endpoints\xc2\xa0= 'a'".to_vec(),
            "line 1 can't be understood: it has an unusual space character",
        ),
        (b"endpoints: a:1".to_vec(), "line 1"),
        (b"[proxy]\nlisten = 'a".to_vec(), "line 2"),
        (
            b"[proxy]\nlease-ms = 1\nlease-ms = 1".to_vec(),
            "line 3 can't be understood: duplicate key",
        ),
    ] {
        let errors = File::parse(&bytes).unwrap_err().join("\n");
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn the_sample_file_equals_the_defaults() {
    let sample = sample::sample(&command::<Args>(Program::Proxy), Program::Proxy);
    let without = parse("", "--endpoints a:1").unwrap();
    assert_eq!(parse(&sample, "--endpoints a:1").unwrap(), without);
    let uncommented: Vec<&str> = sample
        .lines()
        .map(|line| {
            line.strip_prefix('#')
                .filter(|key| key.starts_with(|c: char| c.is_ascii_lowercase()))
                .unwrap_or(line)
        })
        .collect();
    let uncommented = uncommented.join("\n");
    assert!(uncommented.contains("\nlease-ms = 3000\n"), "{uncommented}");
    assert_eq!(parse(&uncommented, "--endpoints a:1").unwrap(), without);
}

#[test]
fn numbers_are_accepted_with_or_without_a_unit() {
    let ms = |text: &str| parse("endpoints = 'a'", &format!("--lease-ms={text}")).map(|args| args.lease_ms);
    for (text, count) in [("1500", 1500), ("1500ms", 1500), ("2s", 2000), ("1m", 60_000)] {
        assert_eq!(ms(text), Ok(count), "{text}");
    }
    for bad in [
        "1500.5",
        "1500us",
        "0.5ms",
        "",
        "s",
        "2h",
        "99999999999999999999s",
    ] {
        assert!(ms(bad).is_err(), "{bad}");
    }
    let size =
        |text: &str| parse("endpoints = 'a'", &format!("--part-bytes={text}")).map(|args| args.part_bytes);
    for (text, bytes) in [
        ("64", 64),
        ("64MiB", 64 << 20),
        ("1GB", 1_000_000_000),
        ("0.5KiB", 512),
        ("10B", 10),
    ] {
        assert_eq!(size(text), Ok(Some(bytes)), "{text}");
    }
    for bad in ["64XB", "MiB", "-1MiB", "4GiB", "1e"] {
        assert!(size(bad).is_err(), "{bad}");
    }
    for (bytes, shown) in [
        (0, "0"),
        (1023, "1023"),
        (3 << 19, "1536KiB"),
        (64 << 20, "64MiB"),
        (4 << 30, "4GiB"),
    ] {
        assert_eq!(size_shown(bytes), shown);
    }
}

#[test]
fn a_changed_file_yields_the_keys_that_need_a_restart() {
    let file = |text: &str| File::parse(text.as_bytes()).unwrap();
    let text =
        "endpoints = 'a:1'\n[proxy]\nlisten = 'a'\nskip = ['a', 'b']\ntls = true\n[replay]\nname = 'a'";
    let start = Source {
        path: None,
        program: Program::Proxy,
        file: file(text),
        command: command::<Args>(Program::Proxy),
        fixed_filter: None,
    };
    let now = "# new\nredis-server = 'x'\n[proxy]\nendpoints = 'a:1'\nlisten = 'b'\nskip = ['a']\nspeed = 100\n[replay]\nname = 'b'";
    assert_eq!(
        start.changed_keys(&file(now)),
        ["listen", "speed", "tls", "skip"].map(str::to_owned)
    );
}

#[test]
fn the_host_file_counts_only_if_nothing_else_names_the_nodes() {
    #[derive(Parser)]
    struct Nodes {
        #[arg(long, required = true, value_delimiter = ',')]
        endpoints: Vec<String>,
        #[arg(long, default_value = "default")]
        journal: String,
    }
    let dir = tempfile::tempdir().unwrap();
    let (host_file, empty) = (dir.path().join("redoubt.toml"), dir.path().join("empty.toml"));
    let settings = |program: Program, flags: &[&str]| {
        let line = [&[program.binary()], flags]
            .concat()
            .into_iter()
            .map(OsString::from);
        match read_or_use::<Nodes>(program, line.collect(), &host_file) {
            Ok(RequestedAction::Run(args, _)) => Some(format!("{} {}", args.endpoints[0], args.journal)),
            _ => None,
        }
    };
    assert_eq!(settings(Program::Cli, &[]), None);
    write_private(&RealFiles, &host_file, b"endpoints = ['a:1']\njournal = 'orders'").unwrap();
    write_private(&RealFiles, &empty, b"").unwrap();
    assert_eq!(settings(Program::Cli, &[]).unwrap(), "a:1 orders");
    assert_eq!(
        settings(Program::Cli, &["--endpoints=b:1"]).unwrap(),
        "b:1 default"
    );
    assert_eq!(
        settings(Program::Cli, &["--config", empty.to_str().unwrap()]),
        None
    );
    assert_eq!(settings(Program::Proxy, &[]), None);
}
