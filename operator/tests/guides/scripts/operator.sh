run 'lab up'
for host in a1 b1 b2; do start "$host" "redoubt-agent --name $host"; done
block '[members]' >members.toml
block '[instances.orders]' >declaration.toml
run 'export REDOUBT_OPERATOR_DECLARATION'
run_until 'operator plan' 'members/journal: next: '
start operator 'redoubt-operator --bases-dir'
run_until 'operator plan' 'Everything is as declared'
printed 'orders: the master is a1'

run_until 'set greeting' OK
run 'lab cut a1'
run_until 'get greeting' hello
holds b1 10.77.0.100

run 'lab heal a1'
run_until 'operator events' 'demote b1, promote a1 .*: done'
printed 'demote a1, promote b1 .*: done'

run 'delete = true'
run_until 'ls /tmp/lab/bases' 'orders-.*\.rdb'
grep -q hello /tmp/lab/bases/*.rdb
run_until 'operator plan' 'orders: it is deleted'
run 'lab down'
run 'rm -r /tmp/lab'
