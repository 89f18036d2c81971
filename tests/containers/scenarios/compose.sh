# Runs the compose file, and stops or kills its containers under a writer.

compose() { docker compose --file packaging/container/compose.yaml "$@"; }
admin() { compose run --rm --no-deps bootstrap redoubt "$@"; }
PROXIES=127.0.0.1:6379,127.0.0.1:6380

# pauses SECONDS ACTION SERVICE...: whether the writes go on within that time.
pauses() {
	local began=$EPOCHREALTIME
	compose "${@:2}" && sleep "$1" && ledger pause writes "$began" "$1"
}
is_whole() { admin health --output json | jq -e '.journals[0].verdict.problems | all(.kind == "setting")'; }
restart_all() { compose up --detach --no-build --no-deps {redis,replay,proxy}-{a,b} journal-{1,2,3} && wait_for 60 is_whole; }

need 'Docker starts' start_docker
need 'the images load' docker load --input "$TOOLS/images/all.tar"
need 'the containers start' compose up --detach --no-build
need 'the journal lacks only a password' wait_for 60 is_whole
background ledger ledger write writes "$PROXIES"

check 'a stop of the serving server pauses the writes for less than 4 s' pauses 4 stop "redis-$(serving_cell)"
need 'the server returns' restart_all
cell=$(serving_cell)
check 'a kill of the serving cell pauses the writes for less than 6 s' pauses 6 kill {proxy,redis,replay}-"$cell"
need 'the cell returns' restart_all
check 'a kill of a node pauses the writes for less than 6 s' pauses 6 kill journal-1
need 'the node returns' restart_all
check 'a compaction succeeds' admin compact
check 'all containers are removed' compose down
need 'new containers start with the same volumes' compose up --detach --no-build
need 'the journal lacks only a password' wait_for 60 is_whole
check 'no acknowledged write is lost' ledger check writes "$PROXIES"
