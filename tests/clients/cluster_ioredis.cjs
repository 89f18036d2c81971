// The cluster client of ioredis, which speaks only RESP2. tests/system/shards/clients/libraries.rs describes the arguments and the lines.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Cluster } = require("ioredis");

const keys = [..."bca"].map((tag) => `{${tag}}${process.pid}`);
const [counter, queue] = [`${keys[0]}:counter`, `${keys[0]}:queue`];
const lines = readline.createInterface({ input: process.stdin });

async function connect(options) {
  const seed = { host: "127.0.0.1", port: Number(process.argv[2]) };
  const client = new Cluster([seed], { slotsRefreshTimeout: 20000, ...options });
  await once(client, "ready");
  return client;
}

function ask(line) {
  console.log(line);
  return once(lines, "line");
}

async function checkCommands(client) {
  assert.deepEqual([client.nodes("master").length, client.nodes("slave").length], [3, 3]);
  client.defineCommand("increment", { numberOfKeys: 1, lua: "return redis.call('INCR', KEYS[1])" });
  for (const key of keys) {
    assert.deepEqual((await client.pipeline().set(key, 1).incr(key).exec()).flat(), [null, "OK", null, 2]);
    assert.equal(await client.increment(key), 3);
    assert.deepEqual((await client.multi().incr(key).get(key).exec()).flat(), [null, 4, null, "4"]);
  }
  await assert.rejects(client.mget(keys), /CROSSSLOT/);
}

async function checkMessages(client) {
  const subscriber = await connect({ shardedSubscribers: true });
  await subscriber.subscribe(keys[0]);
  for (const node of client.nodes("master")) {
    const text = String(node.options.port);
    const [message] = await Promise.all([once(subscriber, "message"), node.publish(keys[0], text)]);
    assert.deepEqual(message, [keys[0], text]);
  }
  for (const channel of keys) {
    await subscriber.ssubscribe(channel);
    const [message] = await Promise.all([once(subscriber, "smessage"), client.spublish(channel, "sharded")]);
    assert.deepEqual(message.slice(0, 2), [channel, "sharded"]);
  }
  subscriber.disconnect();
}

async function checkMoves(client) {
  const blocked = await connect();
  const popped = blocked.blpop(queue, 0);
  let [count, isMoved] = [0, false];
  ask("move").then(() => (isMoved = true));
  while (!isMoved) {
    assert.equal(await client.incr(counter), ++count);
    await sleep(5);
  }
  await client.rpush(queue, "job");
  assert.deepEqual(await popped, [queue, "job"]);
  blocked.disconnect();
  return count;
}

async function checkFailover(client, count) {
  await ask("kill");
  const deadline = Date.now() + 45000;
  let value;
  while ((value = await client.get(counter).catch((error) => error)) instanceof Error) {
    assert(Date.now() < deadline, value);
    await sleep(50);
  }
  assert.equal(value, String(count));
  assert.equal(await client.incr(counter), count + 1);
}

connect().then(async (client) => {
  await checkCommands(client);
  await checkMessages(client);
  await checkFailover(client, await checkMoves(client));
  process.exit(0);
});
