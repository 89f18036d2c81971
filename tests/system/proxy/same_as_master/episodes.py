"""Chooses the data and the steps of an episode. The choices depend only on the seed and on the server's commands."""

from collections import defaultdict
from dataclasses import dataclass

from .cluster import Release
from .crashes import avoid_crashes
from .grammar import CallBuilder, Command, Scope
from .resp import Call, words
from .steps import OVERDUE_MS, SOON_MS, Step, Way
from .values import LONG, SCORES, Values

# The groups of COMMAND DOCS that have a type of their own. The only module is that of vector sets.
TYPED_GROUPS = ("array", "bitmap", "geo", "hash", "hyperloglog", "list", "module", "set", "sorted-set", "stream", "string")
STEPS = 4
WAITER_TIMEOUT_MS = 150
# In this share of the episodes, some keys and some of these values are named like options.
OPTION_WORDS_CHANCE = 0.4
COMMON_VALUES = ("m1", "m2", "f", "v", "g", "c1")


@dataclass
class Episode:
    # No other episode has these keys.
    keys: list[str]
    # The command that the first step begins with.
    command: Command
    fill: Step
    steps: list[Step]


class Generator:
    def __init__(self, values: Values, commands: list[Command], release: Release) -> None:
        self.values, self.random, self.release = values, values.random, release
        self.has_field_expiry = any(command.name == "hpexpire" for command in commands)
        # The commands of each group. Writes stand there several times, so that they are chosen more often.
        self.groups: dict[str, list[Command]] = defaultdict(list)
        for command in commands:
            if command.scope is Scope.KEYS:
                group = command.group if command.group in TYPED_GROUPS else "generic"
                self.groups[group] += [command] * (5 if "write" in command.flags else 1)
        self.types = [group for group in TYPED_GROUPS if group in self.groups]
        self.used_keys: set[str] = set()

    def call(self, command: Command, prefix: str) -> Call:
        return CallBuilder(self.values, command, prefix).build()

    def episode(self, command: Command, way: Way, prefix: str) -> Episode:
        """Returns an episode whose first step begins with `command`."""
        group = command.group
        if command.name.startswith("sort"):
            group = self.random.choice(["list", "set", "sorted-set"])
        elif group not in self.types:
            group = self.random.choice(self.types)
        fill: list[Call] = [("DEL", prefix + "a")]
        for letter, chance in (("a", 0.9), ("b", 0.6), ("c", 0.6)):
            if self.random.random() < chance:
                fill += self.fill(prefix + letter, group if self.random.random() < 0.9 else self.random.choice(self.types))
        steps = [self.step(command, way, group, prefix)]
        if command.scope is Scope.KEYS:
            for _ in range(STEPS - 1):
                steps.append(self.step(self.related_command(group), self.random.choice(list(Way)), group, prefix))
        episode = Episode([prefix + letter for letter in "abc"], command, Step(Way.DIRECT, fill), steps)
        if command.scope is Scope.KEYS and self.random.random() < OPTION_WORDS_CHANCE:
            self.use_option_words(episode, group)
        avoid_crashes(self.release, steps)
        return episode

    def use_option_words(self, episode: Episode, group: str) -> None:
        """Renames some of the episode's keys and values."""
        own = episode.command.option_words()
        # A server may replicate a command as another command of its group.
        related = [word for command in self.groups[group] for word in command.option_words()]
        names: dict[str, str] = {}
        for name in [*episode.keys, *COMMON_VALUES]:
            if (options := own if own and self.random.random() < 0.7 else related) and self.random.random() < 0.7:
                word = self.in_any_case(self.random.choice(options))
                if name in COMMON_VALUES:
                    names[name] = word
                elif word not in self.used_keys:
                    names[name] = word
                    self.used_keys.add(word)
        episode.keys = [names.get(key, key) for key in episode.keys]
        for step in [episode.fill, *episode.steps]:
            step.rename(names)

    def in_any_case(self, word: str) -> str:
        """Servers ignore the case of an option, so one word gives several keys. Only a real option is all in upper case."""
        mixed = "".join(self.random.choice([letter, letter.upper()]) for letter in word)
        return word if mixed.isupper() else mixed

    def related_command(self, group: str) -> Command:
        chosen = self.random.choices([group, "generic", self.random.choice(self.types)], [80, 15, 5])[0]
        return self.random.choice(self.groups[chosen])

    def step(self, first: Command, way: Way, group: str, prefix: str) -> Step:
        commands = [first] + [self.related_command(group) for _ in range(self.random.choice([0, 1, 2]))]
        step = Step(way, [self.call(command, prefix) for command in commands])
        # The proxy would move the shared client to a dedicated connection for these commands.
        needs_own = any("blocking" in command.flags or "scan" in command.name for command in commands)
        may_answer_twice = any("IFDEQ" in call or "IFDNE" in call for call in step.calls)
        step.is_dedicated = self.random.random() < 0.3 or needs_own or may_answer_twice
        if self.random.random() < (0.5 if group == "hash" and self.has_field_expiry else 0.1):
            is_overdue = self.random.random() < 0.5
            expire = self.expire(prefix + self.random.choice("aab"), group, OVERDUE_MS if is_overdue else SOON_MS)
            (step.overdue if is_overdue else step.before).append(expire)
        blocking = [command for command in self.groups[group] if "blocking" in command.flags]
        if blocking and self.random.random() < 0.08:
            step.waiter = CallBuilder(self.values, self.random.choice(blocking), prefix, WAITER_TIMEOUT_MS).build()
            # The waiter may find no data at first, and this call then wakes it.
            step.overdue += [self.expire(prefix + letter, "generic", "0") for letter in "ab" if group != "stream"]
            step.before += [words(f"XADD {prefix}a * f v")] if group == "stream" else self.fill(prefix + "a", group)
        return step

    def expire(self, key: str, group: str, ms: str) -> Call:
        if group == "hash" and self.has_field_expiry and self.random.random() < 0.8:
            return ("HPEXPIRE", key, ms, "FIELDS", "1", self.random.choice(["m1", "m2"]))
        return ("PEXPIRE", key, ms)

    def fill(self, key: str, group: str) -> list[Call]:
        """Returns calls that create a value. Some values are too large for the packed encodings."""
        size = self.random.choices([1, 2, 3, 5, 140, 600], [20, 35, 20, 16, 25 if group == "sorted-set" else 6, 0.5])[0]
        letter = self.random.choice(["m", "m", "m", ""])
        members = [f"{letter}{number + 1}" for number in range(size)] + [LONG] * (self.random.random() < 0.15)
        calls = self.create(key, group, members)
        if group in ("set", "sorted-set") and len(members) > 1 and self.random.random() < 0.2:
            # A value keeps its encoding when it shrinks. A server that loads it from a base chooses another.
            calls.append(("SREM" if group == "set" else "ZREM", key, members[-1]))
        if self.random.random() < (0.7 if group == "hash" else 0.25):
            calls.append(self.expire(key, group, "90000000"))
        return calls

    def create(self, key: str, group: str, members: list[str]) -> list[Call]:
        pick = self.random.choice
        if group == "string":
            return [("SET", key, pick(["1", "10", "m1", "", "1.5", "9223372036854775807", LONG]))]
        if group == "bitmap":
            return [("SETBIT", key, pick(["0", "7", "100"]), "1")]
        if group == "hash":
            return [("HSET", key, *(word for member in members for word in (member, pick(["1", "v"]))))]
        if group == "sorted-set":
            scores = pick([["0"], ["0", "0.1"], SCORES, [str(score) for score in range(100)]])
            return [("ZADD", key, *(word for member in members for word in (pick(scores), member)))]
        if group == "geo":
            return [("GEOADD", key, *(word for member in members for word in (pick("112"), pick("112"), member)))]
        if group == "array":
            return [pick([("ARINSERT", key, *members), ("ARSET", key, pick("05"), *members), ("ARRING", key, "3", *members)])]
        if group == "module":
            return [("VADD", key, "VALUES", "2", pick("123"), pick("123"), member) for member in members[:5]]
        if group == "stream":
            entries = [words(f"XADD {key} {number + 1}-0 f v") for number in range(min(len(members), 110))]
            read = words(f"XREADGROUP GROUP g c1 COUNT {pick('1239')} STREAMS {key} >")
            return [*entries, words(f"XGROUP CREATE {key} g 0"), *[read] * pick([0, 1, 1])]
        return [({"list": "RPUSH", "set": "SADD", "hyperloglog": "PFADD"}[group], key, *members)]
