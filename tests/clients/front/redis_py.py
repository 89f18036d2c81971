"""redis-py without resending. tests/system/privileged/three_hosts/front.rs describes the arguments and the lines."""

import sys
import threading

from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

port, user, password = sys.argv[1:]
client = Redis("127.0.0.1", int(port), db=1, username=user, password=password, socket_timeout=20, retry=Retry(NoBackoff(), 0))
script = client.register_script("return redis.call('INCR', KEYS[1]) -- redis-py")
is_over = threading.Event()


def wait_for_finish() -> None:
    input()
    is_over.set()


threading.Thread(target=wait_for_finish, daemon=True).start()
count = 0
while not is_over.wait(0.005):
    with client.pipeline() as transaction:
        transaction.incr("redis-py")
        script(["redis-py"], client=transaction)
        transaction.rpush("redis-py:jobs", count)
        replies = transaction.execute()
    assert replies == [count + 1, count + 2, 1], replies
    assert client.blpop(["redis-py:jobs"], 5) == (b"redis-py:jobs", str(count).encode())
    assert client.blpop(["redis-py:jobs"], 0.02) is None
    if count == 0:
        print("ready", flush=True)
    count += 2
print(f"{count} writes, no error")
