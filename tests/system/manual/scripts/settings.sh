start_s3
start_journal
start_cell a --archive s3://backups/redis
kept() { redoubt settings list --output json | jq -c '.users + .parameters | keys'; }

run 'settings on'
run 'acl setuser' '-p 7000' '-h 10.0.0.1'
run 'config set' '-p 7000' '-h 10.0.0.1'
run 'settings list'
printed '^user reports on .*#[0-9a-f]{64}'
printed '^parameter maxmemory 4294967296$'
run 'settings lines'
printed '^# The servers have 16 databases'

eventually says maxmemory redoubt settings list --archive s3://backups/redis
run 'settings export'
run 'forget parameter'
run 'forget user'
is '[]' kept
run 'settings import'
is '["maxmemory","reports"]' kept
