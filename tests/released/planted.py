"""Plants changes in the .proto files and in the programs of BIN_DIR, the only argument.

The check must report each break, and must pass each compatible change.
"""

import re
import shutil
import sys
import tempfile
from pathlib import Path

import api
import flags
from releases import SOURCE, released

FOLLOW = "bool follow = 4;"
# The change, the text in journal.proto before and after, and the fact that must break.
API_CHANGES = [
    ("removed field", FOLLOW, "", "TailRequest.follow"),
    ("renamed field", FOLLOW, "bool follows = 4;", "TailRequest.follow"),
    ("renumbered field", FOLLOW, "bool follow = 99;", "TailRequest.follow"),
    ("retyped field", FOLLOW, "uint32 follow = 4;", "TailRequest.follow"),
    ("field made repeated", FOLLOW, f"repeated {FOLLOW}", "TailRequest.follow"),
    ("field moved into a oneof", FOLLOW, f"oneof mode {{ {FOLLOW} }}", "TailRequest.follow"),
    ("nested field no longer optional", "optional string from = 2;", "string from = 2;", "Acquired.from"),
    ("renamed message", "TailMark", "TailSign", "message redoubt.v1.TailMark"),
    ("renumbered enum value", "REASON_FENCED = 3;", "REASON_FENCED = 99;", "REASON_FENCED"),
    ("renamed method", "rpc Tail(", "rpc Follow(", "Journal.Tail"),
    ("method no longer streams", "stream TailResponse", "TailResponse", "Journal.Tail"),
    ("added field", FOLLOW, f"{FOLLOW} bool added = 99;", None),
]

# The change, the command, sed scripts for its arguments and for its output, and the fact that must break.
FLAG_CHANGES = [
    ("removed flag, still in the help", "redoubt-journal", "s/--peers/--gone/g", "", "--peers"),
    ("removed short flag", "redoubt", "s/-V/-Z/", "", "-V"),
    ("removed subcommand", "redoubt member list", "s/list/gone/", "", "member list"),
    ("removed value", "redoubt status", "s/json/gone/", "", "--output json"),
    ("removed positional", "redoubt dev stop", "s/stop/down/", "", "stop: word"),
    ("duration made a cluster id", "redoubt compact", "s/--timeout/--cluster/", "", "--timeout"),
    ("switch takes a value", "redoubt events", "s/--follow/--journal/", "", "--follow"),
    ("flag made a switch", "redoubt archive list", "s/--output/--help/", "", "--output"),
    ("flag no longer repeats", "redoubt export", "s/--redis-module/--redis-server/g", "", "--redis-module"),
    ("new required flag", "redoubt status", "", "s/^Usage: .*/& --new <NEW>/", "requires"),
    ("renamed variable", "redoubt status", "", "s/REDOUBT_ENDPOINTS/REDOUBT_NODES/", "REDOUBT_ENDPOINTS"),
    ("renamed flag with a hidden alias", "redoubt status", "s/--nodes/--endpoints/g", "s/--endpoints/--nodes/g", None),
]

# Stands in for a changed program: it edits what the real one is given, and what it prints.
WRAPPER = """#!/bin/sh
said=$("{program}" $(echo "$*" | sed '{arguments}') 2>&1)
code=$?
[ $code = 0 ] || exec >&2
printf '%s\\n' "$said" | sed '{output}'
exit $code
"""


def expect(change, breaks, broken):
    found = dict(breaks)
    if broken is None:
        assert not found, f"{change} is compatible, but the check reports {found}"
        print(f"passed: {change}")
    else:
        reasons = [why for fact, why in found.items() if broken in fact]
        assert reasons, f"{change} is not caught: the check reports {found}"
        print(f"caught: {change} ({reasons[0]})")


def plant(source, copy, file, before, after):
    shutil.copytree(source, copy, dirs_exist_ok=True)
    text = (copy / file).read_text()
    assert before in text, f"{file} has no {before!r}"
    (copy / file).write_text(text.replace(before, after))


def main(bin_dir, scratch):
    # `make record-release` can record the agent, which takes IP addresses and a positional with listed values.
    of_agent = list(flags.facts_of(flags.Command(bin_dir, "redoubt-agent")))
    assert "accepts redoubt-agent: release-addresses" in of_agent, of_agent
    expect("a new record of the agent", flags.breaks(of_agent, bin_dir, SOURCE), None)

    facts = released()
    for change, before, after, broken in API_CHANGES:
        plant(SOURCE / "proto", scratch / "proto", "redoubt/v1/journal.proto", before, after)
        expect(change, api.breaks(facts, scratch / "proto"), broken)

    for change, command, arguments, output, broken in FLAG_CHANGES:
        wrapper = scratch / change / command.split()[0]
        wrapper.parent.mkdir()
        wrapper.write_text(WRAPPER.format(program=bin_dir / wrapper.name, arguments=arguments, output=output))
        wrapper.chmod(0o755)
        of_command = [fact for fact in facts if re.match(rf"\w+ {command}: ", fact)]
        expect(change, flags.breaks(of_command, wrapper.parent, SOURCE), broken)

    plant(SOURCE / "cli", scratch / "cli", "src/main.rs", "REDOUBT_LOG", "REDOUBT_TRACE")
    of_crate = [fact for fact in facts if fact.startswith("reads cli: ")]
    expect("renamed variable without a flag", flags.breaks(of_crate, bin_dir, scratch), "REDOUBT_LOG")


with tempfile.TemporaryDirectory() as directory:
    main(Path(sys.argv[1]).resolve(), Path(directory))
