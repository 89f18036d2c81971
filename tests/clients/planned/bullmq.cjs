// BullMQ with its default settings. tests/system/failover/planned/queues.rs describes the arguments and the lines.
"use strict";

const { Queue, Worker } = require("bullmq");
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");

const host = "127.0.0.1";
const PAUSE_MS = 25;
// A job whose reply was lost stays active until its lock ends after 30 s. The last wait is shorter, so such a job counts as lost.
const LAST_JOBS_WAIT_MS = 10000;

// Starts a producer and a worker. BullMQ numbers the jobs itself, so an `add` that runs twice makes two jobs.
function start(route, connection) {
  const state = { route, added: 0, completed: 0, stalled: 0, runs: new Map(), errors: new Set(), produces: true };
  state.queue = new Queue(route, { connection });
  const run = async ({ data }) => void state.runs.set(data.n, (state.runs.get(data.n) ?? 0) + 1);
  const worker = new Worker(route, run, { connection });
  worker.on("completed", () => state.completed++).on("stalled", () => state.stalled++);
  for (const part of [state.queue, worker]) part.on("error", (error) => state.errors.add(error.code ?? error.message));
  state.producer = (async () => {
    for (; state.produces; state.added++) {
      await state.queue.add("job", { n: state.added });
      // The worker is blocked while the queue is empty, so the producer must not run ahead.
      do await sleep(PAUSE_MS);
      while (state.produces && state.added - state.runs.size > 10);
    }
  })();
  return state;
}

// Prints the counts. Returns whether each job was added, run and completed exactly once.
async function report(state) {
  await state.producer;
  const end = Date.now() + LAST_JOBS_WAIT_MS;
  while (state.completed < state.added && Date.now() < end) await sleep(PAUSE_MS);
  const { completed, ...others } = await state.queue.getJobCounts();
  const unfinished = Object.values(others).reduce((a, b) => a + b);
  const lost = state.added - state.runs.size;
  const repeated = [...state.runs.values()].filter((count) => count > 1).length;
  console.log(
    `${state.route}: ${state.added} jobs, ${lost} lost, ${repeated} ran twice, ${state.stalled} stalled, ${unfinished} unfinished, ` +
      `${completed} completed, ${state.completed} reported as completed, errors: ${[...state.errors].join("; ")}`,
  );
  return lost + repeated + state.stalled + unfinished === 0 && completed === state.added && state.completed === state.added;
}

async function main() {
  const [first, second, haproxy, ...sentinels] = process.argv.slice(2).map(Number);
  const states = [
    start("cell-1", { host, port: first }),
    start("cell-2", { host, port: second }),
    start("haproxy", { host, port: haproxy }),
    start("sentinel", { sentinels: sentinels.map((port) => ({ host, port })), name: "mymaster" }),
  ];
  for await (const line of readline.createInterface({ input: process.stdin })) {
    if (line !== "progress") break;
    // The jobs must have been added after this line, so that the producer has reconnected too.
    for (const [state, before] of states.map((state) => [state, state.added])) {
      while (!state.runs.has(before + 2)) await sleep(PAUSE_MS);
    }
    console.log("ok");
  }
  for (const state of states) state.produces = false;
  const results = await Promise.all(states.map(report));
  process.exit(results.every(Boolean) ? 0 : 1);
}

main();
