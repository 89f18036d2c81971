"""Runs a round: an episode for each command and way, a comparison with the standby after each step, and then an export."""

from collections import Counter
from dataclasses import dataclass, field
from random import Random

from . import steps
from .cluster import Cluster, Key, save_digests
from .compare import DATABASES, Dataset, Ignored, difference, read_dataset, read_functions
from .episodes import Episode, Generator
from .grammar import Command, Scope, name_of
from .steps import Step, Way
from .values import LIBRARY, SCRIPTS, Values

# Each write begins this many episodes in each way.
EPISODES_OF_A_WRITE = 4
# The commands without data have few forms, so most rounds leave them out.
ROUNDS_BETWEEN_OTHER_COMMANDS = 10
CLIENTS_AT_ONCE = 20


@dataclass
class Findings:
    problems: list[str] = field(default_factory=list)
    # The number of steps that began with each command, in each way.
    sent: Counter[tuple[str, Way]] = field(default_factory=Counter)
    # The same, for the steps whose first call gave no error.
    succeeded: Counter[tuple[str, Way]] = field(default_factory=Counter)


@dataclass
class Progress:
    """An episode, and the steps of it that were sent."""

    episode: Episode
    sent: list[Step] = field(default_factory=list)
    has_failed: bool = False

    def is_over(self) -> bool:
        return self.has_failed or len(self.sent) == len(self.episode.steps)

    def has_set_counts(self) -> bool:
        return any("ENTRIESREAD" in call or "ENTRIESADDED" in call for step in self.sent for call in step.all_calls())

    def __str__(self) -> str:
        return "".join(f"\n    {step}" for step in [self.episode.fill, *self.sent])


class Round:
    def __init__(self, cluster: Cluster, commands: list[Command], spare_port: int, seed: str, findings: Findings) -> None:
        self.cluster, self.commands, self.findings = cluster, commands, findings
        self.generator = Generator(Values(Random(seed), spare_port, [], ""), commands, cluster.release)
        self.episodes: list[Progress] = []
        # The master's keys after the last step.
        self.dataset: Dataset = {}

    def run(self, number: int) -> None:
        # The export either loads the episodes' first data from a base, or replays the commands that made them.
        starts_from_base = number % 2 == 0
        self.prepare()
        if not starts_from_base:
            self.compact()
        # These commands change the keys of other episodes, so each runs alone.
        for progress in self.add_episodes(Scope.DATASET):
            self.cluster.shared.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
            steps.send(self.cluster, [progress.episode.fill])
            self.advance([progress])
            self.compare_functions()
        self.cluster.shared.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        running = self.add_episodes(Scope.KEYS)
        steps.send(self.cluster, [progress.episode.fill for progress in running])
        self.compare_with_standby(running)
        if starts_from_base:
            self.compact()
        while running := [progress for progress in running if not progress.is_over()]:
            self.advance(running)
        if number % ROUNDS_BETWEEN_OTHER_COMMANDS == 0:
            self.send_commands_without_data()
        self.compare_everything()

    def compact(self) -> None:
        """A compaction may repair a master that differs, so the digests are compared before it."""
        self.cluster.wait_for_standby()
        self.compare_digests(save_digests(self.cluster.master), save_digests(self.cluster.standby), "the standby", [])
        self.cluster.redoubt("compact")

    def describe_suspects(self, report: str) -> str:
        """Returns the episodes whose keys a server's log names, or else those that last sent a command that it names."""
        suspects = [progress for progress in self.episodes if any(f'"{name}"' in report for name in progress.episode.keys)]
        if not suspects:
            started = [progress for progress in self.episodes if progress.sent]
            suspects = [progress for progress in started if any(f"'{name_of(call)}" in report for call in progress.sent[-1].calls)]
        return "".join(f"\n  a suspect:{progress}" for progress in suspects)

    def prepare(self) -> None:
        """Empties the dataset, and prepares the scripts and payloads that calls refer to."""
        client, values = self.cluster.shared, self.generator.values
        for script in SCRIPTS:
            client.call("SCRIPT", "LOAD", script)
        client.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        values.function_dump = client.call("FUNCTION", "DUMP")
        for group in self.generator.types * 2:
            values.dumps.append(client.pipeline([("DEL", "dump"), *self.generator.fill("dump", group), ("DUMP", "dump")])[-1])
        client.call("FLUSHALL")

    def add_episodes(self, scope: Scope) -> list[Progress]:
        plan = [(command, way) for command in self.commands if command.scope is scope for way in Way]
        if scope is Scope.KEYS:
            plan += [(command, way) for command, way in plan if "write" in command.flags] * (EPISODES_OF_A_WRITE - 1)
        self.generator.random.shuffle(plan)
        added = [Progress(self.generator.episode(*start, f"{number}:")) for number, start in enumerate(plan, len(self.episodes))]
        self.episodes += added
        return added

    def advance(self, running: list[Progress]) -> None:
        """Sends the next step of each episode, and compares their keys."""
        for progress in running:
            progress.sent.append(progress.episode.steps[len(progress.sent)])
        succeeded = steps.send(self.cluster, [progress.sent[-1] for progress in running])
        for progress, has_succeeded in zip(running, succeeded):
            if len(progress.sent) == 1:
                start = (progress.episode.command.name, progress.sent[0].way)
                self.findings.sent[start] += 1
                self.findings.succeeded[start] += has_succeeded
        self.compare_with_standby(running)

    def send_commands_without_data(self) -> None:
        """Each call gets a connection of its own, because it may subscribe, log in or change the protocol."""
        plan = [(command, way) for command in self.commands if command.scope is Scope.NOTHING for way in Way]
        for start in range(0, len(plan), CLIENTS_AT_ONCE):
            clients = []
            for command, way in plan[start : start + CLIENTS_AT_ONCE]:
                step = Step(way, [self.generator.call(command, "other:")])
                clients.append((command, step, steps.start_client(self.cluster, step.requests())))
            for command, step, client in clients:
                if client.read_to_end():
                    self.findings.sent[command.name, step.way] += 1
                else:
                    self.findings.problems.append(f"the proxy closed the connection without a reply to: {step}")

    def compare_with_standby(self, episodes: list[Progress]) -> list[Key]:
        """Returns the keys that differ."""
        names = [name for progress in episodes for name in progress.episode.keys]
        # The master comes first, because it deletes the overdue keys that are read.
        self.dataset = read_dataset(self.cluster.master, names)
        self.cluster.wait_for_standby()
        self.cluster.check_no_command_failed()
        return self.compare(episodes, "the standby", read_dataset(self.cluster.standby, names))

    def compare(self, episodes: list[Progress], other: str, dataset: Dataset) -> list[Key]:
        differing = []
        for progress in episodes:
            ignored = Ignored(self.cluster.release, progress.has_set_counts())
            for key in ((db, name) for db in DATABASES for name in progress.episode.keys):
                if found := difference(self.dataset.get(key), dataset.get(key), ignored, was_loaded=other == "the export"):
                    differing.append(key)
                    self.report(progress, key, f"{other} differs in the {found}")
        return differing

    def report(self, progress: Progress, key: Key, problem: str) -> None:
        if not progress.has_failed:
            progress.has_failed = True
            self.findings.problems.append(f"{key[1]} in database {key[0]}: {problem}{progress}")

    def compare_functions(self) -> None:
        if read_functions(self.cluster.master) != read_functions(self.cluster.standby):
            self.findings.problems.append("the standby has other functions than the master")

    def compare_everything(self) -> None:
        """Compares all keys with the standby and an export, by their state and by Redoubt's own digests."""
        self.cluster.expire_actively()
        differing = self.compare_with_standby(self.episodes)
        self.compare_functions()
        digests = save_digests(self.cluster.master)
        self.compare_digests(digests, save_digests(self.cluster.standby), "the standby", differing)
        server, exported = self.cluster.export()
        names = [name for progress in self.episodes for name in progress.episode.keys]
        differing = self.compare(self.episodes, "the export", read_dataset(server, names))
        self.compare_digests(digests, exported, "the export", differing)
        if read_functions(self.cluster.master) != read_functions(server):
            self.findings.problems.append("the export has other functions than the master")
        server.close()

    def compare_digests(self, master: dict[Key, str], digests: dict[Key, str], other: str, differing: list[Key]) -> None:
        owners = {name: progress for progress in self.episodes for name in progress.episode.keys}
        for key in sorted(master.keys() | digests.keys()):
            owner = owners.get(key[1])
            if master.get(key) == digests.get(key):
                if owner and key in differing and not owner.has_failed:
                    self.findings.problems.append(f"{key[1]} differs in {other}, but Redoubt's digests are equal{owner}")
            elif owner:
                self.report(owner, key, f"Redoubt's digest differs in {other}")
            else:
                self.findings.problems.append(f"{key[1]} in database {key[0]}: Redoubt's digest differs in {other}")
