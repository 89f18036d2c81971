"""Records what a release offers to its users, and checks that today's code still offers it.

    releases.py record NAME SOURCE_DIR BIN_DIR    writes records/NAME.txt (`make record-release` runs this)
    releases.py check BIN_DIR                     compares all records with this source tree and these programs

A record has one fact a line (see api.py and flags.py). It holds only the facts that no earlier record has.
"""

import sys
from pathlib import Path

import api
import flags

RECORDS = Path(__file__).resolve().with_name("records")
SOURCE = RECORDS.parents[2]


def released():
    """Every recorded fact, with the release that brought it."""
    facts = {}
    for path in sorted(RECORDS.glob("*.txt")):
        for line in path.read_text().splitlines():
            if line.partition(" ")[0] in (*api.KINDS, *flags.KINDS):
                facts.setdefault(line, path.stem)
            elif not line.startswith("#"):
                raise SystemExit(f"{path}: not a fact: {line!r}")
    return facts


def verify(facts, source_dir, bin_dir):
    found = [*api.breaks(facts, Path(source_dir, "proto")), *flags.breaks(facts, bin_dir, source_dir)]
    if found:
        raise SystemExit("\n".join(f"release {facts[fact]} has `{fact}`, but {why}" for fact, why in found))


def record(name, source_dir, bin_dir):
    path = RECORDS / f"{name}.txt"
    if path.exists():
        raise SystemExit(f"{path} exists: a release is recorded once")
    known = released()
    facts = [*api.facts(Path(source_dir, "proto")), *flags.facts(bin_dir, source_dir)]
    added = {fact: name for fact in facts if fact not in known}
    verify(added, source_dir, bin_dir)
    path.write_text("\n".join(["# What this release added. Remove a line only with an upgrade step in CHANGELOG.md.", *added, ""]))
    print(f"{path}: {len(added)} new facts")


def check(bin_dir):
    facts = released()
    if not facts:
        raise SystemExit(f"{RECORDS} has no records")
    verify(facts, SOURCE, bin_dir)
    print(f"{len(facts)} facts of {len(set(facts.values()))} releases hold")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["record", name, source_dir, bin_dir]:
            record(name, source_dir, bin_dir)
        case ["check", bin_dir]:
            check(bin_dir)
        case _:
            raise SystemExit(__doc__)
