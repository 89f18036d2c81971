# The cluster of the manual's examples: cells a and b on 10.0.0.1 and 10.0.0.2, journal nodes from 10.0.0.3 on.

# Small files make a node cheap to start.
export REDOUBT_NODE_EDITLOG_BYTES=4MiB REDOUBT_NODE_RESERVE_BYTES=4MiB
# The pages leave the choice between TLS and --allow-plaintext to the reader.
export REDOUBT_NODE_ALLOW_PLAINTEXT=true
# A busy machine must not cause a failover that the script doesn't expect.
export REDOUBT_PROXY_LEASE_MS=10s
declare -A cell_numbers=([a]=1 [b]=2)

listens() { (: <>"/dev/tcp/$1/$2"); }

# status_has FILTER: the jq filter is true of `redoubt status`.
status_has() { redoubt status --output json | tee "$WORK/logs/status" | jq -e "$1" >/dev/null; }

# start_node NUMBER [FLAG]...
start_node() {
    local host=10.0.0.$(($1 + 2))
    spawn "journal-$1" redoubt-journal --name "journal-$1" --listen "$host:7100" --dir /var/lib/redoubt/journal "${@:2}"
    eventually listens "$host" 7100
}

bootstrap() {
    export REDOUBT_ENDPOINTS=10.0.0.3:7100,10.0.0.4:7100,10.0.0.5:7100
    redoubt bootstrap --timeout "${PATIENCE}s" >/dev/null
}

# start_journal [FLAG]...
start_journal() {
    local number
    for number in 1 2 3; do start_node "$number" "$@"; done
    bootstrap
}

# start_redis NAME HOST PORT [FLAG]...
start_redis() {
    spawn "$1" redis-server --bind "$2" --port "$3" --dir /var/lib/redoubt --save '' --protected-mode no \
        --repl-diskless-sync-delay 0 "${@:4}"
    eventually says PONG redis-cli -h "$2" -p "$3" ping
}

# The parts of a cell. Each takes the cell's name and further flags.
start_replay() { spawn "replay-$1" redoubt-replay --name "replay-$1" --listen "127.0.0.1:730${cell_numbers[$1]}" "${@:2}"; }
start_server() {
    local n=${cell_numbers[$1]}
    start_redis "server-$1" 127.0.0.1 "720$n" --replicaof 127.0.0.1 "730$n" "${@:2}"
}
start_proxy() { spawn "proxy-$1" redoubt-proxy --name "$1" --listen "10.0.0.${cell_numbers[$1]}:6379" "${@:2}"; }

# start_cell NAME [FLAG OF THE REPLAY]...: returns when a client that connects there is served.
start_cell() {
    local n=${cell_numbers[$1]}
    start_replay "$@"
    start_server "$1"
    start_proxy "$1" --upstream "127.0.0.1:720$n" --replay "127.0.0.1:730$n"
    eventually is OK redis-cli -h "10.0.0.$n" set started yes
}

# A client of cell a.
client() { redis-cli -h 10.0.0.1 "$@"; }

# Waits until a replica follows, which compaction needs.
await_replica() { eventually status_has 'any(.replicas[]; .state == "online" and (.address | test(":720[2-9]")))'; }

# voters_are ADDRESS...: exactly these nodes vote.
voters_are() {
    redoubt member list --output json | is "$*" jq -r '[.. | objects | select(.votes) | .address] | sort | join(" ")'
}

# rdb_has FILE KEY VALUE: a plain server that loads the file has this value.
rdb_has() {
    start_redis reader 127.0.0.1 6399 --dir "$PWD" --dbfilename "$1"
    is "$3" redis-cli -p 6399 get "$2"
    crash reader
}

# A stand-in for S3 on loopback, with the bucket `backups`.
start_s3() {
    spawn s3 "$CLIENTS/python/bin/python" -B "$REPOSITORY/tests/clients/s3.py"
    logged s3 '^serving'
    AWS_ENDPOINT_URL=http://127.0.0.1:$(grep -Ex '[0-9]+' "$WORK/logs/s3")
    export AWS_ENDPOINT_URL AWS_ALLOW_HTTP=true AWS_REGION=us-east-1
    export AWS_ACCESS_KEY_ID=anybody AWS_SECRET_ACCESS_KEY=anything REDOUBT_REPLAY_ARCHIVE_EVERY=1s
    curl -fsS -X PUT -o /dev/null "$AWS_ENDPOINT_URL/backups"
}

# await_archived PATTERN: waits until the archive has a command that matches.
await_archived() { eventually says "$1" redoubt tail --archive s3://backups/redis; }
