"""Lists the forms of commands that some servers replicate wrongly. No other difference is allowed.

Each form must stand under "Commands that a server replicates wrongly" in docs/run/unreplicated-writes.md. When the proxy mends a form,
change its `ways` to IN_SCRIPTS. Its example then must not differ in the other ways.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .cluster import Release
from .compare import Dataset, parse
from .grammar import name_of
from .resp import Call, pairs, words
from .steps import OVERDUE_MS, SOON_MS, Way

EVERYWHERE = frozenset(Way)
IN_SCRIPTS = frozenset([Way.SCRIPT])


@dataclass(frozen=True)
class Servers:
    """The releases of a product from `since` on, and before `until`."""

    product: str
    since: tuple[int, ...] = (0,)
    until: tuple[int, ...] = (1000,)

    def __contains__(self, release: Release) -> bool:
        return release.product == self.product and self.since <= release.version < self.until


ALL_SERVERS = (Servers("redis"), Servers("valkey"))


@dataclass(frozen=True)
class Situation:
    """A call that is about to be sent."""

    call: Call
    # The master's keys before the step.
    dataset: Dataset
    # The hash fields to which the episode has given a short time to live.
    short_lived_fields: set[str]

    def type_of(self, at: int) -> str:
        """Returns the type of the key that the word `at` names."""
        return parse(self.dataset.get((0, self.call[at])))[0]

    def value_of(self, at: int, kind: str) -> Any:
        """Returns the value of that key, as state.lua gives it, or an empty list if the key has another type."""
        return parse(self.dataset.get((0, self.call[at])))[2] if self.type_of(at) == kind else []

    def has(self, *options: str) -> bool:
        return all(option in self.call for option in options)


@dataclass(frozen=True)
class Example:
    """Lines of commands that show a form. `@` stands for a prefix of the keys."""

    setup: list[str]
    calls: list[str]
    # These lines set a time to live that ends before `calls`.
    overdue: tuple[str, ...] = ()
    # The number of copies. One of them must differ, so a form that depends on chance needs many.
    copies: int = 1
    # Whether the standby gets all lines at once, after their short times to live and their producer ids have ended.
    is_late: bool = False


@dataclass(frozen=True)
class KnownForm:
    name: str
    commands: tuple[str, ...]
    servers: tuple[Servers, ...]
    ways: frozenset[Way]
    applies: Callable[[Situation], bool]
    example: Example
    # Returns the only key that may differ.
    key: Callable[[Call], str] = lambda call: call[1]
    # Only a form that itself fails on replicas has a guard. It returns calls that prevent the failure, because a failed command
    # would end the round. The form then excuses no difference, and only its example runs without the guard.
    guard: Callable[[Call], list[Call]] | None = None

    def is_known(self, release: Release, way: Way) -> bool:
        return way in self.ways and any(release in servers for servers in self.servers)

    def matches(self, situation: Situation) -> bool:
        return name_of(situation.call) in self.commands and len(situation.call) > 2 and self.applies(situation)


def has_unequal_scores(situation: Situation, at: int) -> bool:
    return len(set(situation.value_of(at, "zset")[1::2])) > 1


def names_short_lived_field(situation: Situation) -> bool:
    return not situation.short_lived_fields.isdisjoint(situation.call[2:])


def names_expiring_field(situation: Situation) -> bool:
    value = situation.value_of(1, "hash")
    expiring = [name for name, _value, expiry in value[0] if expiry != "-1"] if value else []
    return situation.call[2] in expiring or names_short_lived_field(situation)


def names_existing_element(situation: Situation) -> bool:
    value = situation.value_of(1, "vectorset")
    return bool(value) and any(element[0] in situation.call[2:] for element in value[0])


def has_deleted_pending_entry(situation: Situation) -> bool:
    stream = pairs(situation.value_of(1, "stream"))
    entries = {entry[0] for entry in stream.get("entries", [])}
    return any(pending[0] not in entries for group in stream.get("groups", []) for pending in pairs(group)["pending"])


def destination_of_sort(call: Call) -> str:
    return call[min(call.index("STORE") + 1, len(call) - 1)]


def clear_range_error(call: Call) -> list[Call]:
    """The first SORT makes a replica parse the scores of a packed sorted set. ZINCRBY then clears `errno` on every server."""
    return [words(f"SORT {call[1]} BY nosort LIMIT 0 1 STORE guard"), words("DEL guard"), words("ZINCRBY guard 1 m")]


MEMBERS = " ".join(f"m{number}" for number in range(200))
UNEQUAL_SCORES = " ".join(f"{number * 37 % 101} m{number}" for number in range(200))

KNOWN_FORMS = [
    KnownForm(
        name="BITFIELD whose writes all overflow",
        commands=("bitfield",),
        servers=ALL_SERVERS,
        ways=IN_SCRIPTS,
        applies=lambda situation: situation.has("FAIL"),
        example=Example([], ["BITFIELD @a OVERFLOW FAIL INCRBY u8 0 -1"]),
    ),
    KnownForm(
        name="ZREMRANGEBYLEX with unequal scores",
        commands=("zremrangebylex",),
        servers=ALL_SERVERS,
        ways=IN_SCRIPTS,
        applies=lambda situation: has_unequal_scores(situation, 1),
        example=Example([f"ZADD @a {UNEQUAL_SCORES}"], ["ZREMRANGEBYLEX @a [m150 [m8"], copies=30),
    ),
    KnownForm(
        name="ZRANGESTORE BYLEX with unequal scores",
        commands=("zrangestore",),
        servers=ALL_SERVERS,
        ways=IN_SCRIPTS,
        applies=lambda situation: situation.has("BYLEX") and has_unequal_scores(situation, 2),
        example=Example([f"ZADD @b {UNEQUAL_SCORES}"], ["ZRANGESTORE @a @b [m150 [m99 BYLEX"], copies=30),
    ),
    KnownForm(
        name="SORT STORE with ties",
        commands=("sort",),
        servers=ALL_SERVERS,
        ways=IN_SCRIPTS,
        applies=lambda situation: situation.has("BY", "ALPHA", "STORE") and situation.type_of(1) in ("set", "zset"),
        key=destination_of_sort,
        example=Example([f"SADD @b {MEMBERS}"], ["SORT @b BY missing_* ALPHA STORE @a"]),
    ),
    KnownForm(
        name="SORT STORE after a number that is out of range",
        commands=("sort",),
        servers=(Servers("redis", until=(8,)),),
        ways=IN_SCRIPTS,
        applies=lambda situation: situation.has("STORE") and not situation.has("ALPHA"),
        guard=clear_range_error,
        example=Example(
            ["ZADD @b 1 low 9 high", "RPUSH @c 2.5 1.5"],
            ["ZREMRANGEBYSCORE @b 4.9E-324 5", "ZADD @b 9 high", "SORT @c STORE @a"],
            copies=5,
        ),
    ),
    KnownForm(
        name="VADD of an existing element",
        commands=("vadd",),
        servers=(Servers("redis", since=(8,)),),
        ways=IN_SCRIPTS,
        applies=names_existing_element,
        example=Example(["VADD @a VALUES 2 1 2 m1"], ["VADD @a VALUES 2 3 1 m1"]),
    ),
    KnownForm(
        name="a hash command that names an overdue field",
        commands=("hdel", "hgetdel", "hexpire", "hexpireat", "hpexpire", "hpexpireat", "hpersist"),
        servers=(Servers("valkey", since=(9,)),),
        ways=IN_SCRIPTS,
        applies=names_short_lived_field,
        example=Example(["HSET @a m1 1 m2 2"], ["HDEL @a m1 m2"], overdue=(f"HPEXPIRE @a {OVERDUE_MS} FIELDS 1 m1",)),
    ),
    KnownForm(
        name="COPY of a hash with an overdue field",
        commands=("copy",),
        servers=(Servers("valkey", since=(9,)),),
        ways=IN_SCRIPTS,
        applies=lambda situation: situation.type_of(1) == "hash" and bool(situation.short_lived_fields),
        key=lambda call: call[2],
        example=Example(["HSET @b m1 1 m2 2"], ["COPY @b @a"], overdue=(f"HPEXPIRE @b {OVERDUE_MS} FIELDS 1 m1",)),
    ),
    KnownForm(
        name="COPY with DB of a hash with an overdue field",
        commands=("copy",),
        servers=(Servers("valkey", since=(9,)),),
        ways=EVERYWHERE,
        applies=lambda situation: situation.has("DB") and situation.type_of(1) == "hash" and bool(situation.short_lived_fields),
        key=lambda call: call[2],
        example=Example(["HSET @b m1 1 m2 2"], ["COPY @b @a DB 0"], overdue=(f"HPEXPIRE @b {OVERDUE_MS} FIELDS 1 m1",)),
    ),
    KnownForm(
        name="an approximate trim by MINID, with DELREF or ACKED",
        commands=("xtrim", "xadd"),
        servers=(Servers("redis", since=(8, 4)),),
        ways=EVERYWHERE,
        applies=lambda situation: situation.has("MINID", "~", "DELREF") or situation.has("MINID", "~", "ACKED"),
        example=Example(["XADD @a 1-0 f v", "XADD @a 2-0 f v", "XADD @a 3-0 f v"], ["XTRIM @a MINID ~ 2 DELREF"]),
    ),
    KnownForm(
        name="XDELEX with DELREF of a deleted entry that is still pending",
        commands=("xdelex",),
        servers=(Servers("redis", since=(8, 2)),),
        ways=IN_SCRIPTS,
        applies=lambda situation: situation.has("DELREF") and has_deleted_pending_entry(situation),
        example=Example(
            ["XADD @a 1-0 f v", "XGROUP CREATE @a g 0", "XREADGROUP GROUP g c1 STREAMS @a >", "XDEL @a 1-0"],
            ["XDELEX @a DELREF IDS 1 1-0"],
        ),
    ),
    KnownForm(
        name="HINCRBYFLOAT of a field with a time to live",
        commands=("hincrbyfloat",),
        servers=(Servers("redis", (7, 4), (7, 4, 6)), Servers("redis", (8,), (8, 0, 4)), Servers("valkey", (9,), (9, 0, 2))),
        ways=IN_SCRIPTS,
        applies=names_expiring_field,
        example=Example(["HSET @a m1 1", "HPEXPIRE @a 90000000 FIELDS 1 m1"], ["HINCRBYFLOAT @a m1 1"]),
    ),
    KnownForm(
        name="removing a field's time to live, if a replay comes after that time",
        commands=("hpersist", "hgetex"),
        servers=(Servers("redis", since=(7, 4)),),
        ways=IN_SCRIPTS,
        applies=lambda situation: names_short_lived_field(situation) and (situation.has("HPERSIST") or situation.has("PERSIST")),
        example=Example(["HSET @a m1 1 m2 2"], [f"HPEXPIRE @a {SOON_MS} FIELDS 1 m1", "HPERSIST @a FIELDS 1 m1"], is_late=True),
    ),
    KnownForm(
        name="XADD with a producer id that the master has forgotten, but a late replay has not",
        commands=("xadd",),
        servers=(Servers("redis", since=(8, 6)),),
        ways=IN_SCRIPTS,
        applies=lambda situation: situation.has("IDMP") or situation.has("IDMPAUTO"),
        example=Example(["XADD @a 1-0 f v", "XIDMPRECORD @a p i 1-0"], ["XADD @a IDMP p i * f v"], is_late=True),
    ),
]
