"""Lists the calls that crash a stock master, and so would end the test.

The test sends every other call, including those that the proxy refuses, such as SHUTDOWN. It still sends each command named here.
"""

from .cluster import Release
from .grammar import name_of
from .known_forms import Servers
from .resp import Call
from .steps import Step

NEW_NAME_COMMANDS = ("copy", "move", "rename", "renamenx", "restore", "restore-asking")
FIELD_EXPIRY_COMMANDS = ("hexpire", "hexpireat", "hpexpire", "hpexpireat")


def avoid_crashes(release: Release, steps: list[Step]) -> None:
    """Changes the steps of an episode."""
    if release in Servers("redis", (8, 4), (8, 8)):
        for step in steps:
            step.calls = [with_missing_key(with_distinct_fields(call)) for call in step.calls]
    if release in Servers("redis", (7, 4), (8,)):
        remove_field_expiry_after_new_name(steps)


def with_distinct_fields(call: Call) -> Call:
    """Redis 8.6.2 fails an assertion if HSETEX names a field twice."""
    if name_of(call) != "hsetex" or "FIELDS" not in call:
        return call
    changed, first = list(call), call.index("FIELDS") + 2
    for at in range(first, len(call), 2):
        if call[at] in call[first:at:2]:
            changed[at] += f"-{at}"
    return tuple(changed)


def with_missing_key(call: Call) -> Call:
    """Redis 8.6.2 reads a wrong address in MEMORY USAGE of a vector set that has a time to live."""
    return (*call[:2], "missing", *call[3:]) if call[:2] == ("MEMORY", "USAGE") else call


def remove_field_expiry_after_new_name(steps: list[Step]) -> None:
    """A hash of Redis 7.4.1 can keep a pointer to its old name. The server follows that pointer when a field expires."""
    has_new_name = False
    for step in steps:
        for calls in (step.overdue, step.before, step.calls):
            for at, call in enumerate(calls):
                has_new_name |= name_of(call) in NEW_NAME_COMMANDS
                if has_new_name and name_of(call) in FIELD_EXPIRY_COMMANDS:
                    calls[at] = ("HLEN", call[1])
