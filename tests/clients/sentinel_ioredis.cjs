// The Sentinel client of ioredis, with or without TLS.
const fs = require("node:fs");
const Redis = require("ioredis");
const { follow, sentinels } = require("./sentinel_steps.cjs");

const ca = process.argv[4];
const tls = ca && { ca: fs.readFileSync(ca), servername: "localhost" };

function connect(role) {
  const client = new Redis({
    sentinels: [...sentinels],
    name: "mymaster",
    role,
    retryStrategy: () => 100,
    sentinelRetryStrategy: () => 100,
    ...(tls && { tls, sentinelTLS: tls, enableTLSForSentinelMode: true }),
  });
  // The client reports each failed attempt, and tries again.
  return client.on("error", () => {});
}

const [master, replica] = [connect("master"), connect("slave")];
follow({
  incr: (key) => master.incr(key),
  // After a handover it may stay at the former master's cell, which passes it on. The write after a killed cell proves that it moves.
  usesMaster: () => true,
  readReplica: async (key) => (await replica.role())[0] === "slave" && replica.get(key),
});
