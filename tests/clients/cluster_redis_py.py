"""redis-py's cluster client. tests/system/shards/clients/libraries.rs describes the arguments and the lines."""

import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from redis.backoff import NoBackoff
from redis.cluster import RedisCluster
from redis.exceptions import ClusterCrossSlotError, RedisClusterException, RedisError
from redis.retry import Retry

KEYS = [f"{{{tag}}}{os.getpid()}" for tag in "bca"]
COUNTER, QUEUE = f"{KEYS[0]}:counter", f"{KEYS[0]}:queue"
# A retry would hide an error. The client still follows MOVED.
client = RedisCluster(
    "127.0.0.1",
    int(sys.argv[1]),
    protocol=int(sys.argv[2]),
    decode_responses=True,
    socket_timeout=120,
    retry=Retry(NoBackoff(), 0),
)


def check_commands() -> None:
    assert (len(client.get_primaries()), len(client.get_replicas())) == (3, 3), (
        client.get_nodes()
    )
    pipeline = client.pipeline()
    for key in KEYS:
        pipeline.set(key, 1).incr(key)
    assert pipeline.execute() == [True, 2] * 3
    script = client.script_load("return redis.call('INCR', KEYS[1])")
    for key in KEYS:
        assert client.evalsha(script, 1, key) == 3
        assert client.pipeline(transaction=True).incr(key).get(key).execute() == [
            4,
            "4",
        ]
    assert sorted(client.scan_iter(match=f"{{?}}{os.getpid()}", count=1000)) == sorted(
        KEYS
    )
    try:
        client.get_redis_connection(client.get_node_from_key(KEYS[0])).mget(KEYS)
    except ClusterCrossSlotError:
        return
    raise AssertionError("MGET has read several slots")


def receive(get, kind: str):
    deadline = time.monotonic() + 45
    while not (message := get(timeout=0.05)):
        assert time.monotonic() < deadline, f"no {kind} arrives"
    assert message["type"] == kind, message
    return message["data"]


def check_messages() -> None:
    with client.pubsub() as subscriber:
        subscriber.subscribe(KEYS[0])
        receive(subscriber.get_message, "subscribe")
        for node in client.get_primaries():
            client.publish(KEYS[0], node.name, target_nodes=node)
            assert receive(subscriber.get_message, "message") == node.name
    for channel in KEYS:
        with client.pubsub() as subscriber:
            subscriber.ssubscribe(channel)
            receive(subscriber.get_sharded_message, "ssubscribe")
            client.spublish(channel, "sharded")
            assert receive(subscriber.get_sharded_message, "smessage") == "sharded"


def count_until(stop: threading.Event) -> int:
    count = 0
    while not stop.wait(0.005):
        count += 1
        assert client.incr(COUNTER) == count
        assert client.pipeline().get(COUNTER).get(KEYS[2]).execute() == [
            str(count),
            "4",
        ]
    return count


def check_moves() -> int:
    stop, pool = threading.Event(), ThreadPoolExecutor()
    counted, popped = (
        pool.submit(count_until, stop),
        pool.submit(client.blpop, QUEUE, 100),
    )
    input("move\n")
    stop.set()
    client.rpush(QUEUE, "job")
    assert list(popped.result()) == [QUEUE, "job"]
    return counted.result()


def check_failover(count: int) -> None:
    input("kill\n")
    deadline = time.monotonic() + 45
    while True:
        try:
            assert client.get(COUNTER) == str(count)
            break
        except (RedisError, RedisClusterException) as error:
            assert time.monotonic() < deadline, repr(error)
            time.sleep(0.05)
    assert client.incr(COUNTER) == count + 1


check_commands()
check_messages()
check_failover(check_moves())
