"""Defines a step, and sends steps through the proxy."""

import enum
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from .cluster import Pair
from .resp import Call, Connection, ErrorReply

# A time to live that usually outlasts the next call on the master, but has ended when an export replays that call.
SOON_MS = "40"
# A time to live that has ended before the next call.
OVERDUE_MS = "1"
# This reply follows those of each step. They can't be counted, because Redis 8.8 answers a SET with a malformed digest twice.
END_OF_STEP = "end of step"


class Way(enum.Enum):
    DIRECT = "directly"
    MULTI = "in MULTI"
    SCRIPT = "in a script"


@dataclass
class Step:
    way: Way
    calls: list[Call]
    is_dedicated: bool = False
    # Calls that set OVERDUE_MS. They are sent early enough for that time to end.
    overdue: list[Call] = field(default_factory=list)
    # Calls that are sent directly before `calls`, in the same pipeline.
    before: list[Call] = field(default_factory=list)
    # A blocking call, with which another client waits during the step.
    waiter: Call | None = None

    def all_calls(self) -> list[Call]:
        return [*self.overdue, *([self.waiter] if self.waiter else []), *self.before, *self.calls]

    def rename(self, names: dict[str, str]) -> None:
        """Replaces the arguments that `names` lists."""

        def renamed(call: Call) -> Call:
            return (call[0], *(names.get(word, word) for word in call[1:]))

        for calls in (self.overdue, self.before, self.calls):
            calls[:] = map(renamed, calls)
        self.waiter = self.waiter and renamed(self.waiter)

    def requests(self) -> list[Call]:
        if self.way is Way.MULTI:
            return [*self.before, ("MULTI",), *self.calls, ("EXEC",)]
        if self.way is Way.SCRIPT:
            return [*self.before, as_script(self.calls)]
        return [*self.before, *self.calls]

    def has_succeeded(self, replies: list[Any]) -> bool:
        """Whether the server accepted the first call. `replies` answer `requests`."""
        if self.way is Way.MULTI:
            results = replies[len(self.before) + len(self.calls) + 1]
            return isinstance(results, list) and not isinstance(results[0], ErrorReply)
        if self.way is Way.SCRIPT:
            return bool(replies[-1] == 1)
        return not isinstance(replies[len(self.before)], ErrorReply)

    def __str__(self) -> str:
        parts = [f"{show(call)}; (it ends)" for call in self.overdue]
        parts += [f"(another client) {show(self.waiter)}"] if self.waiter else []
        parts += map(show, self.before)
        calls = self.calls if len(self.calls) < 12 else [*self.calls[:6], ("...",), *self.calls[-5:]]
        return "; ".join([*parts, f"({self.way.value}) " + "; ".join(map(show, calls))])


def as_script(calls: list[Call]) -> Call:
    """Returns an EVAL that runs the calls, and answers whether the first one succeeded.

    Its text names the commands and their words, because the proxy sees no name or option that a script gets only from ARGV.
    """
    lines: list[str] = []
    arguments: list[str] = []
    for name, *rest in calls:
        lines.append(f"redis.pcall('{name}', unpack(ARGV, {len(arguments) + 1}, {len(arguments) + len(rest)}))")
        arguments += rest
    named = {word.partition("\0")[0] for word in arguments}
    lines.append("-- " + " ".join(f"'{word}'" for word in sorted(named) if word.isascii() and word.isalpha() and len(word) < 15))
    text = "local first = " + "\n".join(lines) + "\nreturn type(first) == 'table' and first.err and 0 or 1"
    return ("EVAL", text, "0", *arguments)


def show(call: Call) -> str:
    shown = [word if word.isprintable() and 0 < len(word) < 45 else ascii(word[:12]) for word in call[:24]]
    return " ".join(shown) + (f" ... ({len(call)} words)" if len(call) > 24 else "")


def start_client(pair: Pair, requests: Sequence[Call]) -> Connection:
    """Sends requests on a new connection, which the server closes after its last reply."""
    client = Connection(pair.client_port)
    client.send([*requests, ("QUIT",)])
    return client


def send(pair: Pair, steps: Sequence[Step]) -> list[bool]:
    """Sends steps on different keys, and waits until their short times to live have ended. Returns which steps succeeded."""
    pair.shared.pipeline([call for step in steps for call in step.overdue])
    waiters = [start_client(pair, [step.waiter]) for step in steps if step.waiter]
    time.sleep(0.003)
    succeeded = [False] * len(steps)
    for client, is_dedicated in ((pair.shared, False), (pair.dedicated, True)):
        own = {at: step.requests() for at, step in enumerate(steps) if is_dedicated == step.is_dedicated}
        client.send([request for requests in own.values() for request in (*requests, ("ECHO", END_OF_STEP))])
        for at in own:
            succeeded[at] = steps[at].has_succeeded(list(iter(client.read, END_OF_STEP)))
    for waiter in waiters:
        waiter.read_to_end()
    if any(SOON_MS in call for step in steps for call in step.all_calls()):
        time.sleep(int(SOON_MS) / 1000 + 0.003)
    return succeeded
