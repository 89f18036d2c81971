"""Reads the commands that a server lists, and builds random calls from the syntax in COMMAND DOCS."""

import enum
from dataclasses import dataclass
from typing import Any

from .resp import Call, Connection, pairs
from .values import Values

REPEAT_CHANCE = 0.08


class Scope(enum.Enum):
    """The data that a command may touch."""

    KEYS = enum.auto()
    DATASET = enum.auto()
    NOTHING = enum.auto()


# These commands don't get their arguments from COMMAND DOCS. One of the lines is chosen, and each `<name:type>` in it gets a value.
WRITTEN_FORMS = {
    # Random arguments would stop the replies, or disturb other clients.
    "client|reply": ["ON"],
    "client|kill": ["ID 999999999"],
    "client|unblock": ["999999999"],
    "script|debug": ["NO", "SYNC"],
    "config|set": ["slowlog-max-len 100", "repl-backlog-ttl 10"],
    "acl|setuser": ["visitor on"],
    "acl|deluser": ["visitor"],
    # After a wrong password in a pipeline, a server may drop earlier replies (H37). The user `default` accepts every password here.
    "auth": ["default any"],
    "hello": ["2", "3", "4", "3 AUTH default any", "2 SETNAME visitor"],
    # COMMAND DOCS gives no syntax on some servers, or a syntax that few random calls satisfy.
    "debug": ["DIGEST", "RELOAD"],
    "migrate": [
        "127.0.0.1 <port:integer> <key:key> 0 60000 REPLACE",
        "127.0.0.1 <port:integer> <key:key> 0 60000 COPY",
        "127.0.0.1 <port:integer>  0 60000 KEYS <key:key> <key:key>",
    ],
    "vadd": [
        f"<key:key> {reduce}VALUES 2 <x:integer> <y:integer> <element:string>{options}"
        for reduce in ("", "", "", "REDUCE 1 ")
        for options in ("", "", " CAS", " NOQUANT", " BIN", " SETATTR <json:string>", " CAS SETATTR <json:string>", " EF 10 M 8")
    ],
    "vsim": ["<key:key> VALUES 2 <x:integer> <y:integer>", "<key:key> ELE <element:string> WITHSCORES"],
    "vsetattr": ["<key:key> <element:string> <json:string>"],
    **dict.fromkeys(["vemb", "vgetattr", "vismember", "vlinks", "vrem"], ["<key:key> <element:string>"]),
}


@dataclass(frozen=True)
class Argument:
    name: str
    kind: str
    token: str | None
    flags: list[str]
    parts: list["Argument"]

    @staticmethod
    def parse(reply: list[Any]) -> "Argument":
        doc = pairs(reply)
        parts = [Argument.parse(part) for part in doc.get("arguments", [])]
        return Argument(doc["name"].lower(), doc["type"], doc.get("token"), doc.get("flags", []), parts)

    def option_words(self) -> list[str]:
        own = [self.token.lower()] if self.token and self.token[0].isalpha() else []
        return own + [word for part in self.parts for word in part.option_words()]


@dataclass(frozen=True)
class Command:
    # Such as `get` or `xgroup|create`.
    name: str
    group: str
    flags: list[str]
    scope: Scope
    arguments: list[Argument]

    def option_words(self) -> list[str]:
        return [word for argument in self.arguments for word in argument.option_words()]


def read_commands(server: Connection) -> list[Command]:
    """Returns every command and subcommand, in the order of their names."""
    docs = pairs(server.call("COMMAND", "DOCS"))
    commands = []
    for info in server.call("COMMAND"):
        doc = pairs(docs[info[0]])
        subcommands = [(sub, pairs(pairs(doc["subcommands"])[sub[0]])) for sub in info[9]]
        # A few commands with subcommands also work without one.
        runs_alone = not subcommands or info[1] == -1
        commands += [parse_command(*found) for found in subcommands + [(info, doc)] * runs_alone]
    return sorted(commands, key=lambda command: command.name)


def parse_command(info: list[Any], doc: dict[str, Any]) -> Command:
    name, flags, key_specs = info[0].lower(), info[2], info[8]
    arguments = [Argument.parse(argument) for argument in doc.get("arguments", [])]
    if key_specs and "pubsub" not in flags and doc["group"] not in ("transactions", "cluster"):
        scope = Scope.KEYS
        arguments = arguments or [Argument("key", "key", None, [], [])]
    else:
        scope = Scope.DATASET if "write" in flags else Scope.NOTHING
    return Command(name, doc["group"], flags, scope, arguments)


def name_of(call: Call) -> str:
    return call[0].lower()


class CallBuilder:
    """Builds one call. All lists of a call have the same length, so that counts, keys, weights and ids fit together."""

    def __init__(self, values: Values, command: Command, prefix: str, timeout_ms: int = 1) -> None:
        self.values, self.command, self.prefix, self.timeout_ms = values, command, prefix, timeout_ms
        self.random = values.random
        self.list_length = self.random.choice([1, 1, 2, 2, 3])
        self.words = command.name.upper().split("|")

    def build(self) -> Call:
        if forms := WRITTEN_FORMS.get(self.command.name):
            self.words += map(self.fill_in, self.random.choice(forms).split(" "))
            return tuple(self.words)
        for argument in self.command.arguments:
            self.add(argument)
        may_be_damaged = self.command.scope is Scope.KEYS and "blocking" not in self.command.flags and len(self.words) > 2
        if may_be_damaged and self.random.random() < 0.05:
            # A nearly valid call may change something before it fails.
            at = self.random.randrange(2, len(self.words))
            if not self.words[at].startswith(self.prefix):
                self.words[at : at + 1] = self.random.choice([[], [self.words[at]] * 2, [self.prefix + "c"]])
        return tuple(self.words)

    def fill_in(self, word: str) -> str:
        if not word.startswith("<"):
            return word
        name, kind = word[1:-1].split(":")
        return self.values.choose(self.command.name, name, kind, self.prefix)

    def add(self, argument: Argument) -> None:
        is_wanted = "store" in (argument.token or argument.name).lower() or argument.token == "BLOCK" and self.timeout_ms > 1
        if "optional" in argument.flags and self.random.random() < (0.2 if is_wanted else 0.6):
            return
        # A server that accepts an option twice may rewrite only one of them for its replicas.
        is_option = argument.token is not None or "optional" in argument.flags
        if is_option and self.command.scope is Scope.KEYS and self.random.random() < REPEAT_CHANCE:
            self.add_once(argument)
        self.add_once(argument)

    def add_once(self, argument: Argument) -> None:
        for turn in range(self.list_length if "multiple" in argument.flags else 1):
            if argument.token is not None and (turn == 0 or "multiple_token" in argument.flags):
                self.words.append(argument.token)
            if argument.kind == "oneof":
                self.add(self.random.choice(argument.parts))
            elif argument.kind == "block":
                for part in argument.parts:
                    self.add(part)
            elif argument.kind != "pure-token":
                self.words.append(self.value(argument))

    def value(self, argument: Argument) -> str:
        if argument.name.startswith("num"):
            return str(self.list_length)
        if argument.token == "BLOCK":
            return str(self.timeout_ms)
        if argument.name == "timeout" and argument.kind == "double":
            return str(self.timeout_ms / 1000)
        return self.values.choose(self.command.name, argument.name, argument.kind, self.prefix)
