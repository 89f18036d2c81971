"""Celery with `acks_late`, and a subscriber of redis-py. tests/system/failover/kept/libraries.rs describes the arguments and the lines."""

import os
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import redis
from celery import Celery

PORT = os.environ.get("WORKER_PORT") or sys.argv[1]
app = Celery("subscribers", broker=f"redis://127.0.0.1:{PORT}", backend=f"redis://127.0.0.1:{PORT}")
app.conf.task_acks_late = True


@app.task(name="work")
def work(path, number):
    with open(path, "a") as runs:
        print(number, file=runs)
    # Some task runs during each handover.
    time.sleep(0.5)
    return number


def main(runs):
    results, sent, received, is_over = [], [], [], threading.Event()
    pubsub = redis.Redis(port=int(sys.argv[2])).pubsub()
    pubsub.subscribe("news")
    assert pubsub.get_message(timeout=10)["type"] == "subscribe"

    def listen():
        for message in pubsub.listen():
            received.append(int(message["data"]) if message["type"] == "message" else message)

    def publish():
        client = redis.Redis(port=int(PORT))
        while not is_over.wait(0.005):
            client.publish("news", len(sent))
            sent.append(len(sent))

    def produce():
        while not is_over.is_set():
            tasks = [work.delay(str(runs), len(results) + offset) for offset in range(3)]
            results.extend([task.get(timeout=20) for task in tasks])

    threads = [threading.Thread(target=job, daemon=True) for job in (publish, produce, listen)]
    for thread in threads:
        thread.start()
    for line in sys.stdin:
        if line.strip() != "progress":
            break
        before = len(results), len(received)
        while len(results) == before[0] or len(received) == before[1]:
            time.sleep(0.02)
        print("ok", flush=True)
    is_over.set()
    for thread in threads[:2]:
        thread.join()
    time.sleep(0.5)
    ran = sorted(map(int, runs.read_text().split()))
    print(f"Celery: {len(results)} tasks, {len(ran)} runs. redis-py: {len(sent)} messages, {len(received)} received", flush=True)
    assert ran == results == list(range(len(results))) and received == sent


if __name__ == "__main__":
    command = [sys.executable, "-B", "-m", "celery", "--quiet", "-A", "subscribers", "worker", "--concurrency", "2"]
    environment = {**os.environ, "WORKER_PORT": sys.argv[2]}
    worker = subprocess.Popen(["setpriv", "--pdeathsig", "TERM", *command], cwd=Path(__file__).parent, env=environment, stdout=sys.stderr)
    try:
        with tempfile.TemporaryDirectory() as folder:
            main(Path(folder, "runs"))
    finally:
        worker.terminate()
        worker.wait()
