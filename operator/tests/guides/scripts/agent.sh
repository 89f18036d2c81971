run 'lab up'
run 'mktemp'
start agent 'AGENT=$!'
block '[members.journal-1]' >"$LAB/members.toml"
block '[instances.orders]' >"$LAB/declaration.toml"
start operator 'OPERATOR=$!'
run_until 'set greeting' OK
run 'ls $LAB'
printed proxy.log

run 'kill -9 $OPERATOR'
run_until 'get greeting' hello

run 'server.pid'
start next-agent '--metrics'
logged next-agent 'adopted proxy'
logged next-agent 'started server'
run_until 'curl' '"orders"} 1'
run_until 'get greeting' hello

run 'lab down'
run 'rm -r'
