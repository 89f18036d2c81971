// Checks `fetchSockets` and a broadcast between two socket.io servers, with each Redis adapter on each library's cluster client.
// The argument is the port of one node. The program prints a line for each pair that fails.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const { Cluster } = require("ioredis");
const { createCluster } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

const seed = { host: "127.0.0.1", port: Number(process.argv[2]) };
const TIMEOUT_MS = 15000;

const adapters = {
  classic: (publisher, subscriber, key) => createAdapter(publisher, subscriber, { key }),
  sharded: (publisher, subscriber, channelPrefix) => createShardedAdapter(publisher, subscriber, { channelPrefix }),
};
const libraries = {
  ioredis: async (adapter) => {
    const client = new Cluster([seed], { shardedSubscribers: adapter === "sharded" });
    await once(client, "ready");
    return client;
  },
  "node-redis": () => createCluster({ rootNodes: [{ socket: seed }] }).connect(),
};

// Starts a server, and connects one socket to it.
async function start(adapter, library) {
  const clients = await Promise.all([libraries[library](adapter), libraries[library](adapter)]);
  const http = createServer().listen(0, "127.0.0.1");
  const server = new Server(http, { adapter: adapters[adapter](...clients, `${adapter}-${library}-${process.pid}`) });
  await once(http, "listening");
  const socket = io(`http://127.0.0.1:${http.address().port}`);
  await once(socket, "connect");
  return { server, socket };
}

async function check(adapter, library) {
  const pair = await Promise.all([start(adapter, library), start(adapter, library)]);
  const ids = pair.map(({ socket }) => socket.id).sort();
  for (const { server } of pair) {
    // An adapter does not say when it has subscribed.
    while ((await server.of("/").adapter.serverCount()) < 2) await sleep(50);
  }
  for (const { server, socket } of pair) {
    assert.equal(await server.of("/").adapter.serverCount(), 2);
    assert.deepEqual((await server.fetchSockets()).map(({ id }) => id).sort(), ids);
    const arrivals = pair.map((end) => once(end.socket, "news"));
    server.emit("news", socket.id);
    assert.deepEqual(await Promise.all(arrivals), [[socket.id], [socket.id]]);
  }
}

async function report(adapter, library) {
  const timeout = sleep(TIMEOUT_MS).then(() => assert.fail("it hangs"));
  await Promise.race([check(adapter, library), timeout]).catch((error) => {
    console.log(`socket.io's ${adapter} adapter on ${library}: ${error.message.replace(/\s+/g, " ")}`);
  });
}

const reports = Object.keys(adapters).flatMap((adapter) => Object.keys(libraries).map((library) => report(adapter, library)));
Promise.all(reports).then(() => process.exit(0));
