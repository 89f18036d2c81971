// ioredis and BullMQ without resending. tests/system/privileged/three_hosts/front.rs describes the arguments and the lines.
"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const [port, username, password] = process.argv.slice(2);
// A client that can't reconnect can't resend either.
const connection = { host: "127.0.0.1", port: Number(port), username, password, retryStrategy: () => null };
let isOver = false;

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function count(started) {
  const client = new Redis({ ...connection, db: 1 }).on("error", fail).on("end", () => fail("ioredis is closed"));
  client.defineCommand("add", { numberOfKeys: 1, lua: "return redis.call('INCR', KEYS[1]) -- ioredis" });
  let writes = 0;
  for (; !isOver; writes += 3) {
    const replies = await client.multi().incr("ioredis").add("ioredis").exec();
    assert.deepEqual(replies, [[null, writes + 1], [null, writes + 2]]);
    assert.equal(await client.add("ioredis"), writes + 3);
    started();
    await sleep(5);
  }
  return `ioredis: ${writes} writes, no error`;
}

async function queue(started) {
  const [jobs, runs] = [new Queue("jobs", { connection }).on("error", fail), []];
  const worker = new Worker("jobs", async ({ data }) => void runs.push(data.n), { connection });
  worker.on("error", fail).on("stalled", () => fail("a job has stalled")).on("ioredis:close", () => fail("BullMQ is closed"));
  worker.once("completed", started);
  let added = 0;
  for (; !isOver; added++) {
    await jobs.add("job", { n: added });
    await sleep(25);
  }
  while ((await jobs.getCompletedCount()) < added) await sleep(25);
  assert.deepEqual(runs, [...Array(added).keys()]);
  return `BullMQ: ${added} jobs, each ran once, no error`;
}

async function main() {
  const results = [];
  await Promise.all([count, queue].map((run) => new Promise((started) => results.push(run(started).catch(fail)))));
  console.log("ready");
  await once(process.stdin, "data");
  isOver = true;
  for (const result of results) console.log(await result);
  process.exit(0);
}

main();
