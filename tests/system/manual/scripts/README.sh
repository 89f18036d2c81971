# The tour. `make up` would build the programs first, so only its last command runs, with the tests' programs.
unset REDOUBT_PROXY_LEASE_MS
mkdir target
ln -s "$PROGRAMS" target/trial
pick 'make up'
up=$($picked --dry-run --no-print-directory -C "$REPOSITORY" | tail -n 1)
# With an unpacked tarball, it runs the same command and builds nothing.
mkdir tarball && ln -s "$PROGRAMS" tarball/bin
without_build=$($picked --dry-run --no-print-directory -C "$REPOSITORY" PROGRAMS_DIR="$PWD/tarball" | grep -v fetch-tools)
is "$PWD/tarball/bin/${up#*/trial/}" echo "$without_build"
spawn up bash -c "$up"
eventually test -e .redoubt/cluster.json

run 'export PATH'
is "$PWD/target/trial/redoubt" command -v redoubt
run 'set greeting'
printed '^OK$'
run 'get greeting'
printed '^hello$'
run 'export REDOUBT_ENDPOINTS'
run 'redoubt status'
printed leader

eventually status_has '[.cells[] | select(.unfit == null)] | length == 2'
epoch=$(redoubt status --output json | jq .epoch)
run 'redis-cli -p 7005'
printed '^50$'
status_has ".epoch > $epoch"

counts() { sed -En '/^[0-9]+$/p' "$WORK/logs/counter"; }
has_counted() { (($(counts | wc -l) >= $1)); }
counter_continues() { eventually has_counted $(($(counts | wc -l) + 3)); }
touch "$WORK/logs/counter"
start counter 'incr n'
eventually has_counted 1

eventually status_has '[.cells[] | select(.unfit == null)] | length == 2'
# The second time, that cell certainly serves already.
for _ in 1 2; do
    run 'redoubt failover --to'
    printed 'proxy-1 serves'
done
epoch=$(redoubt status --output json | jq .epoch)
run 'kill -9'
eventually status_has ".epoch > $epoch"
counter_continues
run 'redoubt events'
printed 'proxy-1'

run 'dev stop journal-1'
counter_continues
run 'dev stop journal-2'
refused is OK timeout 1 redis-cli -p 7010 set without majority
run 'dev start journal-1'
counter_continues
run 'dev start journal-2'
eventually status_has 'all(.nodes[]; .error == null)'
crash counter
counts | sort --check --numeric-sort --unique

run 'redoubt restore'
rdb_has now.rdb greeting hello
