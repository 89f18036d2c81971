# start_shard NUMBER: starts a cell from the page's configuration, on that number's host and ports.
start_shard() {
    local renumber="s/orders-1/orders-$1/; s/10.0.0.1/10.0.0.$1/; s/\(7[2356]0\)1/\1$1/"
    sed "$renumber" "$(block shard-bus)" >"$1.toml"
    sed "$renumber" "$(block cluster-enabled text)" >"$1.conf"
    spawn "replay-$1" redoubt-replay --config "$1.toml"
    spawn "server-$1" redis-server "$1.conf" --dir /var/lib/redoubt --protected-mode no
    spawn "proxy-$1" redoubt-proxy --config "$1.toml"
}
slot_counts() { redoubt shards list --json | jq -c '[.datasets[].shards[].slot_count]'; }

start_journal
run 'shards create'
start_shard 1
start_shard 2
eventually is OK client -c set greeting started
run 'redis-cli -c'
run 'shards list'
printed 'orders-2 +serving +10.0.0.2:6379'

# Large batches keep the script short.
start add 'shards add' --yes '--yes --batch 4096'
logged add 'no cell serves orders-3'
start_shard 3
wait "${pids[add]}"
is '[5462,5461,5461]' slot_counts
run 'shards move' <<<yes
is '[5362,5461,5561]' slot_counts
run 'shards rebalance' <<<yes
is '[5461,5461,5462]' slot_counts
run 'shards remove' orders-3 'orders-3 --batch 4096' <<<yes
is '[8192,8192]' slot_counts
is hello client -c get greeting

pick 'shards assign'
says 'have one owner' $picked
run 'shards discard'
printed 'orders-2 has no leftover keys'
run 'shards delete' <<<orders
is '[]' slot_counts
