start_journal
start_cell a
is OK client set key precious
tail=$(redoubt status --output json | jq .tail)
eventually status_has "all(.nodes[]; .tail >= $tail)"

crash journal-{1,2} {proxy,replay}-a
stop journal-3
run 'last-master.rdb'
rdb_has last-master.rdb key precious

use_disk_of journal-3
run 'redoubt recover'
printed 'nothing was changed'
run '--force-new-cluster'
start journal-3 'redoubt-journal'
start_node 4
start_node 5
run 'export REDOUBT_ENDPOINTS'
eventually status_has .confirmed
run 'member add 10.0.0.6'
run 'member add 10.0.0.7'
eventually voters_are 10.0.0.{5,6,7}:7100
says precious redoubt tail
start_replay a
start_proxy a
eventually is precious client get key
