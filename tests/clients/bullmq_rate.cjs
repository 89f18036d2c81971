// Usage: bullmq_rate.cjs PORT SECONDS
//
// Prints how many jobs a second BullMQ completes, while 25 producers add jobs and a worker runs 25 at once.
"use strict";

const { Queue, Worker } = require("bullmq");
const { setTimeout: sleep } = require("node:timers/promises");

const AT_ONCE = 25;
const WARM_UP_MS = 1000;
const [port, seconds] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };

async function main() {
  const queue = new Queue("rate", { connection });
  const worker = new Worker("rate", async () => {}, { connection, concurrency: AT_ONCE, removeOnComplete: { count: 0 } });
  let [completed, produces] = [0, true];
  worker.on("completed", () => completed++);
  const produce = async () => {
    while (produces) await queue.add("job", { text: "x".repeat(100) });
  };
  const producers = Array.from({ length: AT_ONCE }, produce);
  await sleep(WARM_UP_MS);
  const before = completed;
  await sleep(seconds * 1000);
  console.log((completed - before) / seconds);
  produces = false;
  await Promise.all(producers);
  await worker.close();
  await queue.obliterate({ force: true });
  await queue.close();
}

main();
