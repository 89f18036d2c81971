# Installs the chart on dedicated hosts in three zones, under another user id. Does the routine work of docs/setup/helm.md under a writer.

start_store() {
	mkdir -p store/backups
	background minio env MINIO_ROOT_USER=tester MINIO_ROOT_PASSWORD=tester-secret MINIO_UPDATE=off "$TOOLS/minio/bin/minio" server \
		--address 10.0.0.1:9000 store
	kubectl create secret generic store --from-literal={AWS_REGION=us-east-1,AWS_ENDPOINT_URL=http://10.0.0.1:9000,AWS_ALLOW_HTTP=true} \
		--from-literal={AWS_ACCESS_KEY_ID=tester,AWS_SECRET_ACCESS_KEY=tester-secret}
}

zones_of() { kubectl get pods -l "app.kubernetes.io/component=$1" -o json | jq -r '.items[].spec.nodeName[4:]' | xargs -I% sed -n %p zones | sort | xargs; }

# The application keeps one connection to its front, and ends at the first error.
start_application() {
	kubectl create deployment app --image redoubt --dry-run=client -o json -- \
		redis-cli -e --no-auth-warning -a "$(cat password)" -r -1 -i 0.05 INCR front |
		jq '.spec.template.spec |= (.tolerations = [{operator: "Exists"}] | .containers[0].imagePullPolicy = "Never") | .spec.replicas = 0' |
		kubectl create -f - &&
		follow setup/front.md 'In Kubernetes' 1 && follow setup/front.md 'In Kubernetes' 2 &&
		kubectl scale deployment app --replicas 1 && wait_for 60 prints '^[0-9]+$' client GET front
}

drain() { kubectl drain "node$1" --ignore-daemonsets --delete-emptydir-data --timeout 200s && kubectl uncordon "node$1" && settle; }

crash() {
	local began=$EPOCHREALTIME
	# The Service sends some connections to the crashed node until Kubernetes notices. The writer then tries again.
	crash_node "$1" && sleep 30 && ledger pause writes "$began" 25
}

lose_volume() {
	kubectl delete pvc "data-$1" --wait=false && kubectl delete pod "$1" &&
		wait_for 120 kubectl wait --for jsonpath='{.status.phase}'=Running "pod/$1" --timeout 1s
}

install_again() {
	helm uninstall redoubt --wait && kubectl delete pvc --all && follow setup/helm.md Install 3 --values values.yaml && cp secret/password password &&
		service=$(address_of redoubt) && settle
}

cat >values.yaml <<'END'
tolerations: [{key: dedicated, operator: Exists}]
nodeSelector: {kubernetes.io/os: linux}
priorityClassName: data
podLabels: {team: data}
podSecurityContext: {runAsUser: 20002, runAsGroup: 20002, fsGroup: 20002}
cells:
  serviceAccountName: backup
  replay:
    args: [--archive=s3://backups/redis, --archive-every=1s]
    envFrom: [{secretRef: {name: store}}]
END

need 'the cluster starts' start_cluster a a b c
need 'the hosts are dedicated' kubectl taint nodes --all dedicated:NoSchedule
need 'the class of priority exists' kubectl create priorityclass data --value 1000
need 'the service account exists' kubectl create serviceaccount backup
need 'the object store starts' start_store
need 'the chart installs' install_chart --values values.yaml
need 'the journal is well' settle
check 'each zone has a node' prints '^a b c$' zones_of journal
check 'the cells are in two zones' not prints '^a a$' zones_of cells
check "the password's Secret refuses an edit" not kubectl patch secret redoubt-password --patch '{"stringData":{"password":"other"}}'
service=$(address_of redoubt)
background ledger ledger write writes "$service"
need 'an application with a front writes' start_application

background ledger ledger reconnect connections "$service"
need 'a roll-out begins' upgrade --set podAnnotations.round=2 --set 'journal.args={--leader-placement=on}' --set 'cells.server.args={--hz,20}'
need 'the roll-out ends' settle
check 'the roll-out has refused no connection' not grep -i refused connections
check 'the roll-out has answered every accepted connection' not grep 'timed out' connections
grep ' error ' connections
check "the roll-out has failed no command of the front's client" prints ' 2/2 +Running +0 ' kubectl get pods -l app=app
need 'the application stops' kubectl delete deployment app

need "a drain of the serving cell's host ends" drain "$(node_of "$(serving_cell)")"
# The sandbox reaches the Services through the first node.
[ "$(node_of "$(serving_cell)")" != 1 ] || need 'the other cell takes over' admin failover
crashed=$(node_of "$(serving_cell)")
check "the writes go on after a crash of the serving cell's host" crash "$crashed"
check 'a remedy names kubectl' prints 'kubectl delete pod' admin health
boot_node "$crashed"
need 'the host returns' settle

need 'a node loses its volume' lose_volume redoubt-journal-1
check 'the member is replaced at once' admin member replace redoubt-journal-1 redoubt-journal-1.redoubt-journal.default.svc.cluster.local:7100
need 'the journal is well again' settle

began=$EPOCHREALTIME
need 'the servers get a new password' follow setup/helm.md 'Change the password' 1
cp secret-2/password password
need 'the servers lose the old password' follow setup/helm.md 'Change the password' 2
check 'no client was locked out' not grep -E 'WRONGPASS|NOAUTH' connections
check 'the writes went on' ledger pause connections "$began" 5
check 'the old password is refused' prints WRONGPASS client AUTH "$(cat secret/password)"
check 'no acknowledged write is lost' ledger check writes "$service"
check 'no write of a new connection is lost' ledger check connections "$service"

cp writes archived
# The archive gets an object each second.
sleep 5
need 'a new release starts with new volumes' install_again
need 'the archive is restored' follow setup/helm.md 'Restore into a new release' 1
mv archived writes
check 'the new release has every archived write' ledger check writes "$service"
