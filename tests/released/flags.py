"""The programs' command lines and variables as a set of facts.

    accepts redoubt tail: --output table | --output json    the parser takes each of these lines
    requires redoubt rebuild: 1                             the command needs at most so many arguments
    variable redoubt-proxy: REDOUBT_LISTEN --listen         the variable stands for the flag
    reads cli: REDOUBT_LOG                                  the crate reads a variable that has no flag

`--help` finds the flags of a release. The check gives each one to the parser, so a hidden alias counts.
Every line ends in `--help`: the program parses what comes before, and never starts.
"""

import functools
import itertools
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PROGRAMS = ("redoubt", "redoubt-journal", "redoubt-proxy", "redoubt-replay")
# Earlier releases lack these.
LATER_PROGRAMS = ("redoubt-agent", "redoubt-operator")
CRATE_FOLDERS = (".", "journal", "lib", "operator", "operator/lib")
ADDRESS = "127.0.0.1:1"
SHARD = "word-1"
# The type of a flag is the subset of these values that it accepts.
SAMPLES = (
    *("0", "1", "5000", "1048576", "8589934592", "64MiB", "500ms", "30s", "5m", "2h", "7d", "never"),
    *(ADDRESS, f"{ADDRESS},127.0.0.1:2", f"redis://{ADDRESS}", "unix:/none"),
    *("2026-01-02T03:04:05Z", "0123456789abcdef" * 2, "proxy=--name", "acl|word"),
    *("127.0.0.1", "journal:word=192.0.2.1/24", "sentinel:word=192.0.2.1/24", SHARD),
)
OPTION = re.compile(r" +(?:(-\w), )?(--?[\w-]+)(?: <(.+?)>)?")


class Command:
    """A program, or one of its subcommands, such as `redoubt member add`."""

    def __init__(self, bin_dir, name):
        self.bin_dir, self.name = Path(bin_dir).resolve(), name

    def ask(self, *words, variable=None):
        program, *path = self.name.split()
        return _run(self.bin_dir / program, *path, *words, variable=variable)

    def refusal(self, *words):
        """The parser's error, or None if it accepts the words."""
        answer = self.ask(*words)
        return None if answer.returncode == 0 else answer.stderr.partition("\n")[0] or "it fails"

    def subcommands(self):
        listed = self.ask().stdout.partition("\nCommands:\n")[2].partition("\n\n")[0]
        names = re.findall(r"^  (\S+)", listed, re.M)
        return [Command(self.bin_dir, f"{self.name} {name}") for name in names if name != "help"]

    def options(self, variable=None):
        """Short name, name, value name and help text of each flag."""
        blocks = re.split(r"\n(?= {2,6}--?\w)", self.ask(variable=variable).stdout)[1:]
        return [(*OPTION.match(block).groups(), block) for block in blocks]

    def positionals(self):
        """Name and help text of each positional argument."""
        return re.findall(r"^  [<\[](\S+)[>\]](.*(?:\n+ {7,}.*)*)", self.ask().stdout, re.M)

    def required(self):
        return re.search(r"^Usage: .*", self.ask().stdout, re.M)[0].count(" <")

    def variables(self, while_set=None):
        """The flag of each variable. The help shows the older name of a variable only while that is set."""
        found = ((re.search(r"\[env: (\w+)", text), flag) for _, flag, _, text in self.options(while_set))
        return {variable[1]: flag for variable, flag in found if variable}

    def current_name(self, flag):
        """The flag that an alias stands for. The parser names it when it refuses an empty or a second value."""
        error = self.refusal(f"{flag}=", f"{flag}=") or ""
        named = re.search(r"'(--[\w-]+)", error)
        return named[1] if named else flag


def facts(bin_dir, source_dir):
    for program in (*PROGRAMS, *(name for name in LATER_PROGRAMS if Path(bin_dir, name).exists())):
        yield from facts_of(Command(bin_dir, program))
    for crate in sorted(crate for folder in CRATE_FOLDERS for crate in Path(source_dir, folder).glob("*")):
        if crate.name not in ("tests", "benches", "fuzz"):
            yield from (f"reads {crate.relative_to(source_dir)}: {variable}" for variable in _read_directly(crate))


def breaks(released, bin_dir, source_dir):
    """Each released fact that no longer holds, with the reason."""

    def why_broken(fact):
        kind, _, rest = fact.partition(" ")
        name, _, claim = rest.partition(": ")
        if kind in CHECKS:
            command = Command(bin_dir, name)
            return command.refusal() or CHECKS[kind](command, claim)
        if kind == "reads" and claim not in _read_directly(Path(source_dir, name)):
            return "the crate no longer reads it"
        return None

    # Each fact starts a program, and each release adds hundreds of facts.
    with ThreadPoolExecutor(4) as pool:
        return [(fact, why) for fact, why in zip(released, pool.map(why_broken, released)) if why]


def _check_accepts(command, claim):
    lines = [line.split() for line in claim.split(" | ")]
    for line in lines:
        if refusal := command.refusal(*line):
            return refusal
    # The lines alone don't tell a switch from a flag with a value: --help excuses a missing value, and a surplus one may pass as a positional.
    flag, *value = lines[0]
    if flag.startswith("--"):
        is_switch = "unexpected value" in (command.refusal(f"{flag}=word") or "")
        if is_switch == bool(value):
            return "it no longer takes a value" if is_switch else "it now takes a value"
    return None


def _check_requires(command, claim):
    return f"it now requires {command.required()}" if command.required() > int(claim) else None


def _check_variable(command, claim):
    variable, flag = claim.split()
    today = command.variables(while_set=variable).get(variable)
    return None if today in (flag, command.current_name(flag)) else f"it now stands for {today or 'no flag'}"


CHECKS = {"accepts": _check_accepts, "requires": _check_requires, "variable": _check_variable}
KINDS = (*CHECKS, "reads")


def facts_of(command):
    yield f"requires {command.name}: {command.required()}"
    if positionals := command.positionals():
        lines = itertools.product(*(_listed(text) or [_typical(name)] for name, text in positionals))
        yield f"accepts {command.name}: {' | '.join(map(' '.join, lines))}"
    for short, flag, value_name, text in command.options():
        values = _values(command, flag, value_name, text) if value_name else [""]
        lines = [f"{name} {value}".strip() for name in (flag, short) if name for value in values]
        twice = f"{lines[0]} {lines[0]}"
        if value_name and not command.refusal(*twice.split()):
            lines.append(twice)
        yield f"accepts {command.name}: {' | '.join(lines)}"
    for variable, flag in command.variables().items():
        yield f"variable {command.name}: {variable} {flag}"
    for subcommand in command.subcommands():
        yield from facts_of(subcommand)


def _listed(text):
    """The possible values that a help text lists."""
    if listed := re.search(r"\[possible values: (.+?)\]", text):
        return listed[1].split(", ")
    return re.findall(r"^ +- ([\w-]+)", text.partition("Possible values:")[2], re.M)


def _values(command, flag, value_name, text):
    """Values that the flag accepts, and that show its type."""
    if listed := _listed(text):
        return listed
    default = re.findall(r"\[default: (\S+)\]", text)
    if not command.refusal(flag, "word"):
        # It takes any text. A later version may refuse nonsense earlier, so only a value that makes sense is recorded.
        return default or [_typical(value_name)]
    values = [value for value in dict.fromkeys([*default, *SAMPLES]) if not command.refusal(flag, value)]
    if not values:
        raise SystemExit(f"{command.name} {flag} accepts none of SAMPLES in {__file__}: add a value of its type")
    return values


def _typical(value_name):
    if re.search("PORT|LISTEN|ENDPOINTS", value_name):
        return ADDRESS
    return SHARD if value_name == "SHARD" else "word"


def _read_directly(crate):
    files = (file for file in crate.glob("src/**/*.rs") if "tests" not in str(file.relative_to(crate)))
    code = "".join(file.read_text().partition("#[cfg(test)]\nmod tests {")[0] for file in files)
    return sorted(set(re.findall(r'(?:var|var_os|from_env)\("(REDOUBT_(?!PLANTED)\w+)"', code)))


@functools.cache
def _run(*line, variable):
    env = {variable: "1"} if variable else {}
    # The second --help ends the program if a flag takes the first one as its value.
    with tempfile.TemporaryDirectory() as empty:
        return subprocess.run(
            [*line, "--help", "--help"], cwd=empty, env=env, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8"
        )
