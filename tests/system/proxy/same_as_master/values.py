"""Chooses the value of an argument from its name and type. The sets are small, so that calls meet the data of earlier calls."""

import hashlib
from dataclasses import dataclass
from random import Random

from .steps import SOON_MS

# This element is too long for the packed encodings.
LONG = "L" * 70
MEMBERS = ["m1", "m1", "m1", "m1", "m2", "m2", "m2", "m3", "1", "2", "3", "10", "1.5", "01", "b", "", LONG]
SCORES = "0 1 1 2 -1 0.1 0.2 0.3 -0 inf -inf 1e308 1e-320 1e17 9007199254740993 3.0000000000000004".split()
STREAM_IDS = "1-0 2-0 3-0 4-0 5-0 1 2 3 0 0-0 0-1 6-0 7-0 9-9 200-0 18446744073709551615-18446744073709551615".split()
NAME_BOUNDS = "- - + + [m1 (m2 [m3 [m8 [2".split()
SCORE_BOUNDS = "0 1 -1 (0 -inf +inf 1e999 4.9E-324".split()
AMOUNTS = "0 1 1 -1 5 300 9223372036854775807 -9223372036854775808".split()
SMALL_NUMBERS = "0 0 1 1 1 2 2 3 5 -1 -2 100 1000".split()
# Such a time has ended at once, or outlasts the test.
TIMES_TO_LIVE = "0 -1 80000000 90000000 100000000 100000000".split()
UNIX_TIMES_S = "0 1 4000000000 4100000000".split()
UNIX_TIMES_MS = "0 1 4000000000000 4100000000000".split()

SCRIPTS = [
    "return redis.call('TYPE', KEYS[1])",
    "return redis.call('SET', KEYS[1], redis.call('TIME')[2] .. math.random())",
    "redis.call('DEL', KEYS[1]); redis.call('SADD', KEYS[1], 'm1', 'm2', 'm3'); return redis.call('SPOP', KEYS[1])",
    "redis.call('SET', KEYS[1], 'm1'); return redis.call('LPUSH', KEYS[1], 'fails')",
]
LIBRARY = """#!lua name=library
redis.register_function('write', function(keys) return redis.call('SET', keys[1], redis.call('TIME')[2]) end)
redis.register_function{function_name='read', flags={'no-writes'}, callback=function(keys) return redis.call('TYPE', keys[1]) end}
"""

BY_NAME = {
    "consumer": ["c1", "c2"],
    "consumername": ["c1", "c2"],
    "group": ["g"] * 6 + ["g2"],
    "groupname": ["g"] * 3 + ["g2"],
    "min-idle-time": ["0", "0", "0", "90000000"],
    "subcommand": ["GETREG", "DECODE", "ENCODING", "TODENSE"],
    "operation": ["AND", "OR", "XOR", "NOT"],
    "encoding": ["u8", "i8", "u1", "i64", "u63"],
    "threshold": ["0", "1", "2", "3", "5", "30", "120"],
    "script": SCRIPTS,
    "sha1": [hashlib.sha1(script.encode()).hexdigest() for script in SCRIPTS],
    "function": ["read", "write"],
    "function-code": [LIBRARY, LIBRARY.replace("[2]", "[1]")],
    "library-name": ["library"],
    **dict.fromkeys(["db", "destination-db", "index1", "index2"], ["0", "1"]),
    **dict.fromkeys(["longitude", "latitude"], ["0", "1", "1.5", "2"]),
    **dict.fromkeys(["radius", "width", "height"], ["0", "1", "200", "500", "1000000"]),
    **dict.fromkeys(["json", "attributes"], ['{"v":1}', '{"v":2}', "", "{"]),
    **dict.fromkeys(["ifdeq-digest", "ifdne-digest"], ["0123456789abcdef"] * 4 + ["2"]),
    # No command names another host, or a port of another program.
    **dict.fromkeys(["host", "ip"], ["127.0.0.1"]),
}


@dataclass
class Values:
    random: Random
    # The port of a server that the test has started for MIGRATE.
    spare_port: int
    # The payloads for RESTORE and FUNCTION RESTORE.
    dumps: list[str]
    function_dump: str

    def choose(self, command: str, name: str, kind: str, prefix: str) -> str:
        """Returns a value for an argument of `command`. The episode's keys begin with `prefix`."""
        return self.random.choice(self.candidates(command, name, kind, prefix))

    def candidates(self, command: str, name: str, kind: str, prefix: str) -> list[str]:
        if kind == "key":
            return [prefix + letter for letter in "aaabbc"]
        if name in BY_NAME:
            return BY_NAME[name]
        if name.endswith("port"):
            return [str(self.spare_port)]
        if name == "timeout":
            return ["1"]
        if kind == "unix-time":
            return UNIX_TIMES_MS if "milli" in name else UNIX_TIMES_S
        if name in ("seconds", "milliseconds", "ttl"):
            return TIMES_TO_LIVE + ([] if name == "seconds" else [SOON_MS] * 2)
        if name == "serialized-value":
            return [self.function_dump] if command == "function|restore" else self.dumps
        if kind == "pattern":
            return ["missing_*", "nosort", "#", prefix + "*", prefix + "*->m1"]
        if command.startswith("x") and kind == "string" and name not in ("field", "value", "pid", "iid"):
            return self.stream_ids(command, name)
        if name in ("min", "max") or (command.startswith("z") and name in ("start", "stop") and kind != "integer"):
            return NAME_BOUNDS if "lex" in command or self.random.random() < 0.3 else SCORE_BOUNDS
        if command.startswith("h") and name == "field" and self.random.random() < 0.7:
            return ["m1", "m2"]
        if command == "bitfield" and name in ("value", "increment"):
            return ["1", "-1", "300", "-300"]
        if kind == "double" or name == "weight" or (command, name) == ("zincrby", "increment"):
            return SCORES
        if name.endswith("bound") or (kind == "integer" and name in ("increment", "decrement", "value", "integer")):
            return AMOUNTS
        return SMALL_NUMBERS if kind == "integer" else MEMBERS

    def stream_ids(self, command: str, name: str) -> list[str]:
        if command == "xreadgroup" and self.random.random() < 0.75:
            return [">"]
        if name in ("start", "end") and self.random.random() < 0.4:
            return ["-", "+"]
        return STREAM_IDS
