start_journal
run 'journal create'
REDOUBT_CONFIG=$(block orders) start_cell a
is OK client set key kept
run 'status --journal'
printed 'writer.* a\b'
run 'journal list'
printed 'orders'
is '' redoubt tail
run 'journal quota'
says '10(\.0+)? ?GiB' redoubt journal list

stop proxy-a
run 'journal delete' <<<orders
rdb_has orders.rdb key kept
eventually refused compgen -G "$WORK/disks/journal-*/journal/journals/orders*"
