// Writes with ioredis through Sentinels. tests/system/privileged/three_hosts/from_sentinel/application.rs describes the lines.
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

const [key, name, username, password] = process.argv.slice(2);
let [wanted, used, last, beforeSwitch, longestPause] = [null, null, 0, 0, 0];

function connect(list) {
  const sentinels = list.split(",").map((address) => {
    const [host, port] = address.split(":");
    return { host, port: Number(port) };
  });
  // Without these limits, the client would wait for minutes for a host that has lost its power.
  const limits = { connectTimeout: 1000, sentinelCommandTimeout: 1000, socketTimeout: 2000, commandTimeout: 2000 };
  return new Redis({ sentinels, name, username, password, ...limits }).on("error", () => {});
}

async function write() {
  let [master, acknowledgedAt] = [null, null];
  for (;;) {
    await sleep(10);
    if (used !== wanted) {
      master?.disconnect();
      [master, used, beforeSwitch] = [connect(wanted), wanted, last];
    }
    if (master && (await master.sadd(key, last + 1).then(() => true, () => false))) {
      const now = performance.now();
      longestPause = Math.max(longestPause, now - (acknowledgedAt ?? now));
      [acknowledgedAt, last] = [now, last + 1];
    }
  }
}

async function answer() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const goal = last + 20;
    wanted = line;
    while (used !== wanted || last < goal) await sleep(10);
    console.log(`${beforeSwitch} ${last} ${Math.round(longestPause)}`);
  }
  process.exit(0);
}

write();
answer();
