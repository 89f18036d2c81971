"""Lists the forms of commands that some servers replicate wrongly. The proxy must mend or refuse each, so this list excuses no difference.

Each form must stand under "Commands that a server replicates wrongly" in docs/run/unreplicated-writes.md.
"""

import enum
from dataclasses import dataclass

from .cluster import Release
from .steps import OVERDUE_MS, SOON_MS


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
class Example:
    """Lines of commands that show a form. `@` stands for the prefix of a copy's keys."""

    setup: list[str]
    calls: list[str]
    # These lines set a time to live that ends before `calls`.
    overdue: tuple[str, ...] = ()
    # The number of copies. One of them must differ, so a form that depends on chance needs many.
    copies: int = 1
    # Whether the standby gets all lines at once, after their short times to live and their producer ids have ended.
    is_late: bool = False


class Symptom(enum.Enum):
    STATE = "a value differs"
    DIGEST = "Redoubt's digest differs"
    FAILURE = "a command fails"


@dataclass(frozen=True)
class KnownForm:
    name: str
    commands: tuple[str, ...]
    servers: tuple[Servers, ...]
    example: Example
    # The effect of the example on a replica, without the proxy.
    symptom: Symptom = Symptom.DIGEST


MEMBERS = " ".join(f"m{number}" for number in range(200))
UNEQUAL_SCORES = " ".join(f"{number * 37 % 101} m{number}" for number in range(200))
# The first node of this stream has only pending entries, and the second has only acknowledged ones.
TWO_NODES = [
    *(f"XADD @a {number}-0 f v" for number in range(1, 103)),
    "XGROUP CREATE @a g 0",
    "XREADGROUP GROUP g c1 STREAMS @a >",
    "XACK @a g 101-0 102-0",
]
ONE_PENDING_ENTRY = ["XADD @a 1-0 f v", "XGROUP CREATE @a g 0", "XREADGROUP GROUP g c1 STREAMS @a >"]

KNOWN_FORMS = [
    KnownForm(
        name="BITFIELD whose writes all overflow",
        commands=("bitfield",),
        servers=ALL_SERVERS,
        example=Example([], ["BITFIELD @a OVERFLOW FAIL INCRBY u8 0 -1"]),
    ),
    KnownForm(
        name="ZREMRANGEBYLEX with unequal scores",
        commands=("zremrangebylex",),
        servers=ALL_SERVERS,
        example=Example([f"ZADD @a {UNEQUAL_SCORES}"], ["ZREMRANGEBYLEX @a [m150 [m8"], copies=30),
    ),
    KnownForm(
        name="ZRANGESTORE BYLEX with unequal scores",
        commands=("zrangestore",),
        servers=ALL_SERVERS,
        example=Example([f"ZADD @b {UNEQUAL_SCORES}"], ["ZRANGESTORE @a @b [m150 [m99 BYLEX"], copies=30),
    ),
    KnownForm(
        name="SORT STORE with ties",
        commands=("sort",),
        servers=ALL_SERVERS,
        example=Example([f"SADD @b {MEMBERS}"], ["SORT @b BY missing_* ALPHA STORE @a"]),
    ),
    KnownForm(
        name="SORT STORE after a number that is out of range",
        commands=("sort",),
        servers=(Servers("redis", until=(8,)),),
        example=Example(
            ["ZADD @b 1 low 9 high", "RPUSH @c 2.5 1.5"],
            ["ZREMRANGEBYSCORE @b 4.9E-324 5", "ZADD @b 9 high", "SORT @c STORE @a"],
            copies=5,
        ),
        symptom=Symptom.FAILURE,
    ),
    KnownForm(
        name="VADD of an existing element",
        commands=("vadd",),
        servers=(Servers("redis", since=(8,)),),
        example=Example(["VADD @a VALUES 2 1 2 m1"], ["VADD @a VALUES 2 3 1 m1"]),
    ),
    KnownForm(
        name="a hash command that names an overdue field",
        commands=("hdel", "hgetdel", "hexpire", "hexpireat", "hpexpire", "hpexpireat", "hpersist"),
        servers=(Servers("valkey", since=(9,)),),
        example=Example(["HSET @a m1 1 m2 2"], ["HDEL @a m1 m2"], overdue=(f"HPEXPIRE @a {OVERDUE_MS} FIELDS 1 m1",)),
    ),
    KnownForm(
        name="COPY of a hash with an overdue field",
        commands=("copy",),
        servers=(Servers("valkey", since=(9,)),),
        example=Example(["HSET @b m1 1 m2 2"], ["COPY @b @a"], overdue=(f"HPEXPIRE @b {OVERDUE_MS} FIELDS 1 m1",)),
    ),
    KnownForm(
        name="COPY with DB of a hash with an overdue field",
        commands=("copy",),
        servers=(Servers("valkey", since=(9,)),),
        example=Example(["HSET @b m1 1 m2 2"], ["COPY @b @a DB 0"], overdue=(f"HPEXPIRE @b {OVERDUE_MS} FIELDS 1 m1",)),
    ),
    KnownForm(
        name="an approximate trim by MINID, with DELREF or ACKED",
        commands=("xtrim", "xadd"),
        servers=(Servers("redis", since=(8, 6)),),
        example=Example(["XADD @a 1-0 f v", "XADD @a 2-0 f v", "XADD @a 3-0 f v"], ["XTRIM @a MINID ~ 2 DELREF"]),
    ),
    KnownForm(
        name="XDELEX with DELREF of a deleted entry that is still pending",
        commands=("xdelex",),
        servers=(Servers("redis", since=(8, 2)),),
        example=Example([*ONE_PENDING_ENTRY, "XDEL @a 1-0"], ["XDELEX @a DELREF IDS 1 1-0"]),
    ),
    KnownForm(
        name="HINCRBYFLOAT of a field with a time to live",
        commands=("hincrbyfloat",),
        servers=(Servers("redis", (7, 4), (7, 4, 6)), Servers("redis", (8,), (8, 0, 4)), Servers("valkey", (9,), (9, 0, 2))),
        example=Example(["HSET @a m1 1", "HPEXPIRE @a 90000000 FIELDS 1 m1"], ["HINCRBYFLOAT @a m1 1"]),
    ),
    KnownForm(
        name="removing a field's time to live, if a replay comes after that time",
        commands=("hpersist", "hgetex"),
        servers=(Servers("redis", since=(7, 4)),),
        example=Example(["HSET @a m1 1 m2 2"], [f"HPEXPIRE @a {SOON_MS} FIELDS 1 m1", "HPERSIST @a FIELDS 1 m1"], is_late=True),
    ),
    KnownForm(
        name="XADD with a producer id that the master has forgotten, but a late replay has not",
        commands=("xadd",),
        servers=(Servers("redis", since=(8, 6)),),
        example=Example(["XADD @a 1-0 f v", "XIDMPRECORD @a p i 1-0"], ["XADD @a IDMP p i * f v"], is_late=True),
    ),
    KnownForm(
        name="XDELEX with DELREF and two lists of ids",
        commands=("xdelex",),
        servers=(Servers("redis", since=(8, 2)),),
        example=Example([*ONE_PENDING_ENTRY, "XDEL @a 1-0"], ["XDELEX @a DELREF IDS 1 9-0 IDS 1 1-0"]),
    ),
    KnownForm(
        name="an approximate trim by MAXLEN, with ACKED",
        commands=("xtrim", "xadd"),
        servers=(Servers("redis", since=(8, 6)),),
        example=Example(TWO_NODES, ["XTRIM @a MAXLEN ~ 0 ACKED"]),
    ),
    KnownForm(
        name="XREADGROUP of a consumer's history",
        commands=("xreadgroup",),
        servers=ALL_SERVERS,
        example=Example(ONE_PENDING_ENTRY, ["XREADGROUP GROUP g c1 STREAMS @a 0"]),
        symptom=Symptom.STATE,
    ),
    KnownForm(
        name="SET with GET, and a comparison with the value `get`",
        commands=("set",),
        servers=(Servers("redis", since=(8, 4)), Servers("valkey", since=(8, 1))),
        example=Example(["SET @a get"], ["SET @a v IFEQ get GET"]),
        symptom=Symptom.FAILURE,
    ),
    KnownForm(
        name="SET with GET, a comparison with the value `get`, and a further option",
        commands=("set",),
        servers=(Servers("redis", since=(8, 4)), Servers("valkey", since=(8, 1))),
        example=Example(["SET @a get"], ["SET @a v IFEQ get GET KEEPTTL"]),
    ),
    KnownForm(
        name="MSETEX with two times to live",
        commands=("msetex",),
        servers=(Servers("redis", since=(8, 4)), Servers("valkey", since=(9, 1))),
        example=Example([], ["MSETEX 1 @a v EX 80000 EX 90000"]),
        symptom=Symptom.FAILURE,
    ),
    KnownForm(
        name="HSETEX with two times to live",
        commands=("hsetex",),
        servers=(Servers("valkey", since=(9,)),),
        example=Example([], ["HSETEX @a EX 80000 EX 90000 FIELDS 1 m1 v"]),
        symptom=Symptom.FAILURE,
    ),
    KnownForm(
        name="HSETEX of a key that is named like a condition",
        commands=("hsetex",),
        servers=(Servers("valkey", since=(9, 0, 2)),),
        example=Example([], ["HSETEX fnx FNX KEEPTTL FIELDS 1 m1 v"]),
    ),
    KnownForm(
        name="adding to a field with a time to live, in a key named `fields`",
        commands=("hincrby", "hincrbyfloat"),
        servers=(Servers("valkey", since=(9, 0, 2)),),
        example=Example(["HSET fields m1 1", "HPEXPIRE fields 90000000 FIELDS 1 m1"], ["HINCRBY fields m1 1"]),
        symptom=Symptom.FAILURE,
    ),
]
