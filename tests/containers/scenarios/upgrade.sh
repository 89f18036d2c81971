# Upgrades a release of the last chart with its values and volumes. Two of its nodes are in one zone.

volumes() { kubectl get pvc -o jsonpath='{.items[*].spec.volumeName}'; }

need 'the cluster starts' start_cluster a a b
ln -sfn "$RELEASE/source/packaging" packaging
need "the last release's chart installs" install_chart --set image.tag=released
need 'the journal is well' settle
service=$(address_of redoubt) before=$(volumes) began=$EPOCHREALTIME
background ledger ledger write writes "$service"

ln -sfn "$PACKAGING" packaging
need 'the upgrade begins' upgrade --set image.tag=
need 'the upgrade ends, and the journal is well' settle
check 'the volumes are the same' test "$(volumes)" = "$before"
check 'the writes went on' ledger pause writes "$began" 10
check 'the status notes the zone with a majority' prints '2 of the 3 journal nodes are in the zone a' admin status
check 'no acknowledged write is lost' ledger check writes "$service"
