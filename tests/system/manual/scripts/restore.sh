start_journal
start_cell a
is OK client mset lost old rewritten old
is OK client -n 3 mset session:1 old other old
moment=$(now)
is OK client flushall
is OK client set rewritten new

run '--rdb' 2026-11-23T09:00:00Z "$moment"
rdb_has before.rdb rewritten old
start_redis empty 127.0.0.1 6390
run '--into 127.0.0.1' 2026-11-23T09:00:00Z "$moment"
is old redis-cli -p 6390 get rewritten

is OK client -n 3 mset session:1 new other new
run '--replace' 2026-11-23T09:00:00Z "$moment"
is old client -n 3 get session:1
is new client -n 3 get other
is new client get rewritten
