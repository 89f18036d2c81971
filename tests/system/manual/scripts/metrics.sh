# The page has no commands. Its tables must list exactly the metrics that the services serve.
for number in 1 2 3; do start_node $number --metrics "127.0.0.1:910$number" --remote-endpoints 10.0.0.6:7100; done
bootstrap
start_replay a --metrics 127.0.0.1:9104
start_server a
start_proxy a --metrics 127.0.0.1:9105
eventually is OK client set key value

# Some metrics appear only with a replica, after a compaction, with a quota, with a mirror, or in client mode.
start_node 4 --remote-endpoints "$REDOUBT_ENDPOINTS"
redoubt bootstrap --endpoints 10.0.0.6:7100 --timeout "${PATIENCE}s"
redoubt mirror add --to 10.0.0.6:7100
redoubt journal quota default --disk-quota 1GiB --rate-quota 1GiB
start_redis replica 127.0.0.1 7202 --replicaof 127.0.0.1 7301
await_replica
redoubt compact
start_redis target 10.0.0.9 6379
spawn feeder redoubt-replay --into redis://10.0.0.9 --metrics 127.0.0.1:9106
spawn front redoubt-proxy --front --listen 127.0.0.1:7005 --metrics 127.0.0.1:9107

awk -F '|' '
    /^Names begin with/ { split($0, parts, "`"); prefix = parts[2] }
    /^\| `/ { gsub(/[{][^}]*[}]|[`,]/, "", $2); for (n = split($2, names, " "); n; n--) print prefix names[n] }
' "$PAGE" | sed 's/^build_info$/redoubt_front_&\nredoubt_journal_&\nredoubt_proxy_&\nredoubt_replay_&/' | sort >listed
# This one exists only while a replica differs.
sed -i /^redoubt_replay_replica_differs$/d listed
# This one exists only with TLS. The test of SIGHUP reads it from every service.
sed -i /^certificate_expiry_timestamp_seconds$/d listed

all_are_listed() {
    curl -fsS http://127.0.0.1:910{1..7}/metrics | grep -o '^redoubt_[a-z_]*' | sed -E 's/_(bucket|sum|count)$//' | grep -v fold | sort -u | diff listed -
}
eventually all_are_listed
