// socket.io, and BullMQ with `QueueEvents`. tests/system/failover/kept/libraries.rs describes the arguments and the lines.
"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter } = require("@socket.io/redis-adapter");
const { Queue, QueueEvents, Worker } = require("bullmq");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

const [first, second] = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const upTo = (count) => Array.from({ length: count }, (_, number) => number);

// The clients have no handler for errors, so a closed connection ends this program.
async function startServer(socket) {
  const clients = await Promise.all([createClient({ socket }).connect(), createClient({ socket }).connect()]);
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  return { server: new Server(http, { adapter: createAdapter(...clients) }), port: http.address().port };
}

async function main() {
  const [sender, receiver] = await Promise.all([first, second].map(startServer));
  const [broadcasts, runs, events] = [[], [], []];
  await once(io(`http://127.0.0.1:${receiver.port}`).on("news", (number) => broadcasts.push(number)), "connect");
  while ((await sender.server.of("/").adapter.serverCount()) < 2) await sleep(50);

  const queue = new Queue("jobs", { connection: first });
  new Worker("jobs", async ({ data }) => runs.push(data.number) - 1, { connection: second });
  await new QueueEvents("jobs", { connection: first }).on("completed", ({ returnvalue }) => events.push(returnvalue)).waitUntilReady();
  // `QueueEvents` does not say when its first read has begun.
  await sleep(500);

  let [sent, added, isOver] = [0, 0, false];
  const broadcasting = setInterval(() => sender.server.emit("news", sent++), 5);
  const adding = (async () => {
    for (; !isOver; await sleep(25)) await queue.add("job", { number: added++ });
  })();
  for await (const line of readline.createInterface({ input: process.stdin })) {
    if (line !== "progress") break;
    const before = [sent, added];
    while (!broadcasts.includes(before[0]) || !events.includes(before[1])) await sleep(20);
    console.log("ok");
  }
  isOver = true;
  clearInterval(broadcasting);
  await adding;
  await sleep(1000);
  console.log(`socket.io: ${sent} broadcasts, ${broadcasts.length} received. BullMQ: ${added} jobs, ${runs.length} runs, ${events.length} events`);
  assert.deepEqual([broadcasts, runs, events], [upTo(sent), upTo(added), upTo(added)]);
  process.exit(0);
}

main();
