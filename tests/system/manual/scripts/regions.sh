EAST=10.0.0.3:7100 WEST=10.0.0.4:7100
start_node 1 --remote-endpoints $WEST
start_node 2 --remote-endpoints $EAST
for region in $EAST $WEST; do redoubt bootstrap --endpoints "$region" --timeout "${PATIENCE}s" >/dev/null; done
REDOUBT_ENDPOINTS=$EAST start_cell a

SOURCE=$EAST MIRROR=$WEST
run 'mirror add'
start_replay b --endpoints $WEST
start_server b
start_proxy b --endpoints $WEST --upstream 127.0.0.1:7202 --replay 127.0.0.1:7302
eventually says READONLY redis-cli -h 10.0.0.2 get started
REDOUBT_ENDPOINTS=$WEST eventually status_has '.region.role == "mirror" and .region.lag_ms < 1000 and any(.cells[]; .unfit == null)'
REDOUBT_ENDPOINTS=$WEST status_has '.region | keys == ["lag_bytes", "lag_ms", "remote_endpoints", "remote_role", "remote_silence_ms", "role", "summary"]'

run 'mirror switch'
is yes redis-cli -h 10.0.0.2 get started
crash journal-1
is OK redis-cli -h 10.0.0.2 set unmirrored 1
crash journal-2
start_node 1 --remote-endpoints $WEST
MIRROR=$EAST OLD_SOURCE=$WEST
run 'mirror promote'
is 0 client exists unmirrored

start_node 2 --remote-endpoints $EAST
run 'mirror rejoin'
says '"unmirrored","1"' cat unmirrored.json
run 'mirror remove'
