// Connects with ioredis or node-redis. record.py describes the arguments and the steps.
const { once } = require("node:events");

const [library, port, username, password, name] = process.argv.slice(2);

async function connect() {
  if (library === "ioredis") {
    const Redis = require("ioredis");
    return new Redis({ host: "127.0.0.1", port: Number(port), username, password, connectionName: name });
  }
  return require("redis").createClient({ url: `redis://127.0.0.1:${port}`, username, password, name }).connect();
}

async function main() {
  const client = await connect();
  await client.get("key");
  console.log("connected");
  await once(process.stdin.resume(), "end");
  await client.get("key");
  process.exit(0);
}

main();
