// The Sentinel client of node-redis. It does not poll, so it finds a new master or a returning replica only through events.
const { createSentinel } = require("redis");
const { follow, sentinels } = require("./sentinel_steps.cjs");

const client = createSentinel({ name: "mymaster", sentinelRootNodes: sentinels, replicaPoolSize: 1, RESP: 3 });
// The client reports each failed attempt, and tries again.
client.on("error", () => {});

client.connect().then(() =>
  follow({
    incr: (key) => client.incr(key),
    usesMaster: (host) => client.getMasterNode()?.host === host,
    readReplica: async (key) => (await client.role()).role === "slave" && client.get(key),
  }),
);
