start_journal
start_cell a
is OK client set key kept
run 'member list'
printed 'journal-3.*10.0.0.5:7100'

crash journal-3
start replacement '--name journal-3'
eventually listens 10.0.0.6 7100
run 'member replace'
eventually voters_are 10.0.0.{3,4,6}:7100

start journal-4 '--name journal-4'
eventually listens 10.0.0.7 7100
run 'member add'
eventually voters_are 10.0.0.{3,4,6,7}:7100
run 'member remove'
eventually voters_are 10.0.0.{3,4,6}:7100
stop journal-4
eventually is kept client get key

# All nodes move at once. The third is told of no peer, so only `member move` can bring it back.
stop proxy-a replay-a journal-{1,2} replacement
export REDOUBT_ENDPOINTS=10.1.0.3:7100,10.1.0.4:7100
spawn journal-1 redoubt-journal --name journal-1 --listen 10.1.0.3:7100 --dir /var/lib/redoubt/journal
eventually listens 10.1.0.3 7100
start journal-2 '--peers'
eventually voters_are 10.0.0.6:7100 10.1.0.{3,4}:7100
spawn replacement redoubt-journal --name journal-3 --listen 10.1.0.5:7100 --dir /var/lib/redoubt/journal
eventually listens 10.1.0.5 7100
run 'member move'
eventually voters_are 10.1.0.{3,4,5}:7100
says kept redoubt tail
