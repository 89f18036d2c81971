// The worker for ioredis and node-redis. load.py describes the arguments and the lines.
const { EventEmitter, once } = require("node:events");
const readline = require("node:readline");

const [library, ...ports] = process.argv.slice(2);
const seeds = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
// A message that takes longer counts as unheard.
const MESSAGE_MS_MAX = 500;

// Both libraries report lost connections as events, which an application would only log.
function ignore() {}

// Version 5 ignores the `sunsubscribe` of a moved slot, so its subscribers stay deaf on a stock cluster too.
async function ioredis() {
  const { Cluster } = require("ioredis");
  const client = new Cluster(seeds, { scaleReads: "slave" }).on("error", ignore);
  // The subscriber sends no other commands, so no MOVED tells it of a change.
  const subscriber = new Cluster(seeds, { shardedSubscribers: true }).on("error", ignore);
  const heard = new EventEmitter().setMaxListeners(0);
  subscriber.on("smessage", (channel, text) => heard.emit(`${channel} ${text}`));
  await Promise.all([once(client, "ready"), once(subscriber, "ready")]);
  return {
    write: (key, member) => client.sadd(key, member),
    read: (key, member) => client.sismember(key, member),
    subscribe: (channel) => subscriber.ssubscribe(channel),
    message: async (channel, text) => {
      const signal = AbortSignal.timeout(MESSAGE_MS_MAX);
      const arrival = once(heard, `${channel} ${text}`, { signal }).catch(() => null);
      await client.spublish(channel, text);
      if (!(await arrival)) throw new Error("unheard");
    },
  };
}

// Version 4 never connects again to a node that has answered MOVED and then restarts. Some reads then fail, on a stock cluster too.
async function nodeRedis(name) {
  const rootNodes = seeds.map((socket) => ({ socket }));
  const client = require(name).createCluster({ rootNodes, useReplicas: true }).on("error", ignore);
  await client.connect();
  return {
    write: (key, member) => client.sAdd(key, member),
    // Version 4 sends `sIsMember` to the master, because it does not mark that command as a read.
    read: (key, member) => client.sendCommand(key, true, ["SISMEMBER", key, member]),
  };
}

const connect = { ioredis, "node-redis-4": () => nodeRedis("redis4"), "node-redis-5": () => nodeRedis("redis5") };
const connected = connect[library]();
const lines = readline.createInterface({ input: process.stdin }).on("close", () => process.exit(0));
lines.on("line", async (line) => {
  const [operation, key, member] = line.split(" ");
  const outcome = await (await connected)[operation](key, member).then(
    (reply) => (operation === "read" && !reply ? "stale" : "ok"),
    (error) => `${error.constructor.name}: ${error.message.split("\n")[0]}`,
  );
  console.log(key, outcome);
});
