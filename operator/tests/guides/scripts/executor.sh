run 'lab up'
start agents 'for host in'
eventually listens 10.77.0.11 7500
eventually listens 10.77.0.12 7500
block '[members.journal-1]' >members.toml
block '[instances.orders]' >declaration.toml
run 'chmod +x pager'
start operator 'redoubt-operator --name'
run_until 'set greeting' OK

run 'lab silence a2'
run_until 'cat alarms' '"target":"a2"'
logged operator 'INFO.*a2: could not .*no answer within'
run_until 'executor_suspects' 'redoubt_operator_executor_suspects [1-9]'

run 'shutdown'
run_until 'get greeting' hello

run 'lab heal a2'
logged operator 'a2: can .* again'
run 'lab down'
