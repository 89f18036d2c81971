"""Usage: main SEED ROUNDS SERVER_PROGRAM DIRECTORY

Only same_as_master.rs can run this module, because it answers the requests on the standard output. The report goes to the standard error.
"""

import sys
import time
from pathlib import Path

from .cluster import Cluster, RedoubtFailed, ask
from .examples import check_examples
from .grammar import Command, Scope, read_commands
from .search import Findings, Round
from .steps import Way


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def check_coverage(commands: list[Command], findings: Findings) -> list[str]:
    problems = [f"{command.name} was not sent {way.value}" for command in commands for way in Way if not findings.sent[command.name, way]]
    writes = [command.name for command in commands if command.scope is not Scope.NOTHING and "write" in command.flags]
    for way in Way:
        sent, succeeded = (sum(counts[name, way] for name in writes) for counts in (findings.sent, findings.succeeded))
        # A call that only fails shows little.
        if succeeded * 2 < sent:
            problems.append(f"only {succeeded} of {sent} writes succeeded {way.value}")
    failing = [name for name in writes if not any(findings.succeeded[name, way] for way in Way)]
    say(f"{len(commands)} commands were sent in each way. No episode began with a successful call of: {', '.join(failing)}")
    return problems


def main() -> None:
    seed, rounds, program, directory = sys.argv[1], int(sys.argv[2]), sys.argv[3], Path(sys.argv[4])
    cluster, findings = Cluster(program, directory), Findings()
    commands = read_commands(cluster.master)
    for number in range(rounds):
        start, earlier_problems = time.monotonic(), len(findings.problems)
        this_round = Round(cluster, commands, ask("server", "spare"), f"{seed} {number}", findings)
        try:
            this_round.run(number)
        except (RedoubtFailed, ConnectionError) as failure:
            report = f"{failure}{cluster.crash_reports()}"
            findings.problems.append(report + this_round.describe_suspects(report))
            cluster = Cluster(program, directory)
        say(f"{cluster.release}: round {number + 1} of {rounds} took {time.monotonic() - start:.1f} s")
        for problem in findings.problems[earlier_problems:]:
            say(f"PROBLEM: {problem}")
    problems = check_coverage(commands, findings) + check_examples(cluster)
    for problem in problems:
        say(f"PROBLEM: {problem}")
    if count := len(findings.problems) + len(problems):
        sys.exit(f"{cluster.release}: {count} problems")


if __name__ == "__main__":
    main()
