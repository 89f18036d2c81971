# The page says that its settings of retention are the defaults.
redoubt-journal --print-config >defaults
grep -h '^retain-' "$WORK"/block-*.toml | while read -r key _ value _; do grep -Fxq "#$key = $value" defaults; done

start_journal
start_cell a
start_cell b
is OK client set key 'in the base'
await_replica
run 'redoubt compact'
eventually status_has '.base.keys == 2 and (.base.held_by | length) == 3'
is 17 client append key ', more'

run '--to rdb'
rdb_has dump.rdb key 'in the base, more'
run '--to aof'
rm dump.rdb
start_redis plain 127.0.0.1 6390 --dir "$PWD" --appendonly yes
is 'in the base, more' redis-cli -p 6390 get key
