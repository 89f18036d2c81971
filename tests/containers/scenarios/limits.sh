# Runs the chart with small memory limits, and with a script that never ends.

restarts() { kubectl get pods -o json | jq '[.items[].status.initContainerStatuses[]?.restartCount] | add'; }
# write_megabytes COUNT COMMAND...: sends the command with a last argument of 100 kB, ten times for each megabyte.
write_megabytes() { head -c 100000 /dev/zero | client -r "$1"0 -x "${@:2}" >/dev/null; }

need 'the cluster starts' start_cluster a b c
need 'the chart installs' install_chart --set cells.server.resources.requests.memory=256Mi,cells.server.resources.limits.memory=256Mi \
	--set cells.replay.resources.limits.memory=128Mi
need 'the journal is well' settle
service=$(address_of redoubt)
background ledger ledger write writes "$service"

check 'a small server takes 400 MB of writes to one key' write_megabytes 400 SET value
check 'no server was killed' prints '^0$' restarts
need 'the journal is well' settle
check 'a compaction succeeds' admin compact

# The replay then has to check its standby again, with a scratch server.
need 'a roll-out begins' upgrade --set 'cells.server.args={--hz,20}'
need 'the roll-out ends' settle
check 'a queue grows to 150 MB' write_megabytes 150 RPUSH queue
check 'the queue is deleted' client DEL queue
check 'a compaction succeeds after that peak' admin compact
check 'the queue grows again' write_megabytes 150 RPUSH queue
check 'a compaction succeeds without room for a copy' admin compact
need 'a roll-out begins' upgrade --set 'cells.server.args={--hz,30}'
need 'the roll-out ends' settle
check 'the first compaction after a roll-out succeeds' admin compact
check 'the next one succeeds too' admin compact
check 'no container was killed' prints '^0$' restarts

background script client EVAL 'while true do end' 0
check 'the verdict names the script' wait_for 60 prints 'keeps the server busy' admin health
# Three probes fail within this time.
sleep 12
check 'SCRIPT KILL gets in through the Service' prints '^OK$' timeout 10 bash -c "$(declare -f client); service=$service; client SCRIPT KILL"
need 'the journal is well' settle
check 'no acknowledged write is lost' ledger check writes "$service"
