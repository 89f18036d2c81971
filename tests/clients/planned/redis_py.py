"""A queue on redis-py with its default settings. tests/system/failover/planned/queues.rs describes the arguments and the lines."""

import itertools
import sys
import threading
import time
from collections import Counter

from redis import Redis
from redis.exceptions import ConnectionError, TimeoutError
from redis.sentinel import Sentinel

HOST = "127.0.0.1"
PAUSE = 0.01


class Queue:
    """A producer pushes numbers. Two workers pop them, and append them to a log. The application itself repeats no command."""

    def __init__(self, route: str, client: Redis) -> None:
        self.route, self.client = route, client
        self.pushed: list[int] = []
        self.popped: list[int] = []
        self.logged: list[int] = []
        self.errors: list[str] = []
        self.produces = self.works = True
        self.threads = [threading.Thread(target=run, daemon=True) for run in (self.produce, self.work, self.work)]
        for thread in self.threads:
            thread.start()

    def produce(self) -> None:
        for job in itertools.takewhile(lambda _: self.produces, itertools.count()):
            try:
                self.client.lpush(f"jobs:{self.route}", job)
                self.pushed.append(job)
            except (ConnectionError, TimeoutError) as error:
                self.errors.append(type(error).__name__)
            time.sleep(PAUSE)

    def work(self) -> None:
        while self.works:
            try:
                # The pop's timeout must stay well below the library's 5 s.
                if popped := self.client.brpop([f"jobs:{self.route}"], timeout=1):
                    job = int(popped[1])
                    self.popped.append(job)
                    self.client.rpush(f"log:{self.route}", job)
                    self.logged.append(job)
            except (ConnectionError, TimeoutError) as error:
                self.errors.append(type(error).__name__)
                time.sleep(PAUSE)

    def assert_running(self) -> None:
        assert all(thread.is_alive() for thread in self.threads), f"{self.route}: a thread has failed"

    def stop(self) -> None:
        self.assert_running()
        self.produces = False
        self.threads[0].join()
        while self.client.llen(f"jobs:{self.route}"):
            time.sleep(PAUSE)
        self.works = False

    def report(self) -> bool:
        """Prints the counts. Returns whether exactly the acknowledged commands ran, once each."""
        for thread in self.threads:
            thread.join()
        log = [int(job) for job in self.client.lrange(f"log:{self.route}", 0, -1)]
        lost = repeated = unanswered = 0
        for acknowledged, found in (self.pushed, self.popped), (self.logged, log):
            lost += len(set(acknowledged) - set(found))
            repeated += len(found) - len(set(found))
            unanswered += len(set(found) - set(acknowledged))
        print(
            f"{self.route}: {len(self.pushed)} jobs, {lost} lost, {repeated} writes ran twice, "
            f"{unanswered} ran without a reply, errors: {dict(Counter(self.errors))}"
        )
        return lost == repeated == unanswered == 0


def main() -> None:
    first, second, haproxy, *sentinels = map(int, sys.argv[1:])
    queues = [
        Queue("cell-1", Redis(HOST, first)),
        Queue("cell-2", Redis(HOST, second)),
        Queue("haproxy", Redis(HOST, haproxy)),
        Queue("sentinel", Sentinel([(HOST, port) for port in sentinels]).master_for("mymaster")),
    ]
    while input() == "progress":
        for queue, before in [(queue, len(queue.logged)) for queue in queues]:
            while len(queue.logged) < before + 5:
                queue.assert_running()
                time.sleep(PAUSE)
        print("ok", flush=True)
    for queue in queues:
        queue.stop()
    sys.exit(0 if all([queue.report() for queue in queues]) else 1)


main()
