start_journal
start_redis server 127.0.0.1 6379
is OK redis-cli set before adoption

start replay 'redoubt-replay'
start proxy 'redoubt-proxy'
run 'redoubt adopt'
is adoption client -p 7000 get before
is OK client -p 7000 set after adoption

# The server has saved nothing. With the page's configuration it gets everything back from the journal.
crash server
spawn server redis-server "$(block replicaof conf)" --dir /var/lib/redoubt --protected-mode no
eventually is adoption client -p 7000 get after
is adoption client -p 7000 get before

# The way back.
stop proxy
is OK redis-cli set plain again
run 'redoubt export'
rdb_has dump.rdb after adoption
