<?php
// Connects with phpredis. record.py describes the arguments and the steps.
$client = new Redis();
$client->connect('127.0.0.1', (int) $argv[2]);
if ($argc > 3) {
    $client->auth([$argv[3], $argv[4]]);
    $client->client('setname', $argv[5]);
}
$client->get('key');
echo "connected\n";
stream_get_contents(STDIN);
$client->get('key');
