start_s3
start_journal --config "$(block '[node]')"
start_cell a --config "$(block '[replay]')"
since=$(now)
is OK client set key earlier
moment=$(now)
is OK client set user:42 ann
is OK client set key later
await_archived later
crash {proxy,server,replay}-a journal-{1,2,3}
unset REDOUBT_ENDPOINTS REDOUBT_REPLAY_ARCHIVE_EVERY

run 'archive list'
printed 'the first byte'
run 'redoubt restore' 2026-11-23T09:00:00Z "$moment"
rdb_has before.rdb key earlier
run 'redoubt export'
rdb_has latest.rdb key later
run '--since' 2026-11-23T08:50:00Z "$since" 2026-11-23T09:00:00Z "$moment"
printed earlier
refused grep later "$OUT"
run '--key'
printed ann
refused grep earlier "$OUT"

start_redis target 10.0.0.9 6379
run '--from-archive'
is later redis-cli -h 10.0.0.9 get key
run 'archive verify'
printed 'from offset 0 to [1-9]'
run 'archive drill'
printed 'restored 3 keys'
