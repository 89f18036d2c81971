run 'lab up'
start agents 'for host in'
block '[clusters.east.hosts]' >declaration.toml
block '[members.journal-1]' >members.toml
run 'FLAGS='
run_until '$FLAGS plan' 'start journal-1 on a1'
start operator '--name op-1'
run_until 'member list' 'journal-3 .*10.77.0.13:7100.* yes'

run 'sed -i'
run_until '$FLAGS events' 'discard journal-3 on a3'
run_until 'member list' 'journal-3 .*10.77.0.21:7100.* yes'

run 'cp members.toml'
run_until '$FLAGS plan' 'keeps only 1 of the 3 voters'
run 'mv whole.toml'

block '[members.etcd-1]' >etcd-members.toml
run 'kill $!'
start operator '--etcd-members'
run_until 'curl' '"name":"etcd-1"'
run 'lab down'
