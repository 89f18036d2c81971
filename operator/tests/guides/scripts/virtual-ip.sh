run 'lab up'
run 'export REDOUBT_ENDPOINTS'
start node redoubt-journal
eventually listens 10.77.0.13 7100
run 'redoubt bootstrap'
start replays redoubt-replay
start servers redis-server
start proxies redoubt-proxy
start agents redoubt-agent

run_until 'set greeting' OK
run 'neighbour show'
if grep -q ':11 ' "$OUT"; then old=1 new=2; else old=2 new=1; fi
holds a$old 10.77.0.100

pick 'redoubt failover'
# The command is refused until the standby has reported.
eventually $picked
run_until 'neighbour show' ":1$new "
eventually refused holds a$old 10.77.0.100
run_until 'get greeting' hello

run 'lab down'
run 'rm -r'
