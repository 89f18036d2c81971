<?php
// phpredis without reconnecting. tests/system/privileged/three_hosts/front.rs describes the arguments and the lines.
[, $port, $user, $password] = $argv;
$client = new Redis();
$client->connect('127.0.0.1', (int) $port, 2.0, null, 0, 20.0);
$client->setOption(Redis::OPT_MAX_RETRIES, 0);
$client->auth([$user, $password]);
$client->select(1);
$sha = $client->script('load', "return redis.call('INCR', KEYS[1]) -- phpredis");
stream_set_blocking(STDIN, false);
for ($writes = 0; fgets(STDIN) === false; $writes += 2) {
    // phpredis sends each command of a transaction alone.
    $replies = $client->multi()->incr('phpredis')->evalSha($sha, ['phpredis'], 1)->exec();
    if ($replies !== [$writes + 1, $writes + 2]) {
        throw new Exception("after $writes writes: " . json_encode($replies));
    }
    if ($writes === 0) {
        echo "ready\n";
    }
    usleep(5000);
}
echo "$writes writes, no error\n";
