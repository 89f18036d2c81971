"""The worker for redis-py. load.py describes the arguments and the lines."""

import os
import sys
import threading

from redis.cluster import ClusterNode, LoadBalancingStrategy, RedisCluster

client = RedisCluster(
    startup_nodes=[ClusterNode("127.0.0.1", int(port)) for port in sys.argv[2:]],
    load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN_REPLICAS,
)


def answer(operation: str, key: str, member: str) -> None:
    try:
        if operation == "write":
            client.sadd(key, member)
            outcome = "ok"
        else:
            outcome = "ok" if client.sismember(key, member) else "stale"
    except Exception as error:
        outcome = repr(error)
    os.write(1, f"{key} {outcome}\n".encode())


for line in sys.stdin:
    threading.Thread(target=answer, args=line.split(), daemon=True).start()
