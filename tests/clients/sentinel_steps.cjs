// The part that the Sentinel programs for Node.js share. tests/system/failover/sentinel/libraries.rs describes the arguments and the lines.
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");

const KEY = `sentinel:${process.pid}`;

exports.sentinels = process.argv.slice(2, 4).map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});

async function until(what, check) {
  const deadline = Date.now() + 45_000;
  for (;;) {
    const result = await check().catch((error) => error);
    if (result === true) return;
    if (Date.now() > deadline) throw new Error(`${what}: ${result}`);
    await sleep(50);
  }
}

// `client` has `incr(key)`, `usesMaster(host)` and `readReplica(key)`.
exports.follow = async (client) => {
  let last = 0;
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [host, wantsReplica] = line.split(" ");
    if (host !== "down") {
      await until("a write", async () => {
        const value = await client.incr(KEY);
        if (value <= last) {
          console.error(`${value} after ${last}`);
          process.exit(1);
        }
        last = value;
        return client.usesMaster(host);
      });
    }
    if (wantsReplica) await until("a read", async () => (await client.readReplica(KEY)) === String(last));
    console.log("ok");
  }
  process.exit(0);
};
