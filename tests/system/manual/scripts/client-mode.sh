target() { redis-cli -h 10.0.0.9 "$@"; }
start_journal
start_cell a
start_redis target 10.0.0.9 6379
is OK client set session open ex 3600
expiry=$(client pexpiretime session)

echo a-password >feeder-password
run 'setuser feeder on'
printed '^OK$'
run 'export REDOUBT_INTO'
start feeder 'redoubt-replay'
eventually is open target get session
says user=feeder target client list
is $((expiry + 35000000000 * 1000)) target pexpiretime session
run 'get redoubt:position'
printed '^redoubt-position-1 .* stage=following'

stop feeder
is OK client set last write
run '--until-tail'
is write target get last
run 'setuser feeder +scan'
printed '^OK$'
crash journal-{1,2,3}
run '--let-go'
is "$expiry" target pexpiretime session
says stage=let-go target get redoubt:position
