# Runs the operator as docs/automate/kubernetes.md does, with the cluster `west` alone.

operator() { kubectl exec deploy/redoubt-operator -- redoubt-operator "$@"; }
admin() { kubectl exec deployment/redoubt-west-admin -- redoubt "$@" --journal orders; }
settle() { wait_for 400 prints 'Everything is as declared' operator plan && wait_for 120 are_ready && wait_for 90 admin health; }
# follow_in_west HEADING N SED-SCRIPT: runs a block without its lines for the east.
follow_in_west() { block automate/kubernetes.md "$1" "$2" | sed -e 's/west\.example/cluster.local/g' -e "${3:-}" | bash -e; }

install_operator() {
	local nodes
	nodes=$(echo redoubt-west-journal-{0,1,2}.redoubt-west-journal.redoubt.svc.cluster.local:7100 | tr ' ' ,)
	kubectl config rename-context lab west && kubectl config set-context west --namespace redoubt &&
		follow_in_west 'Prepare the clusters' 1 && follow_in_west 'Prepare the clusters' 2 's/in east west/in west/' &&
		follow_in_west 'Start the journal and the operator' 1 '/^helm install redoubt-east/,+1d; s/,journal.nodes=2,.*"/"/' &&
		kubectl create serviceaccount backup &&
		follow_in_west 'Start the journal and the operator' 4 "/kubeconfigs/d; s/\$east,\$west/$nodes/"
}

# A changed annotation makes the kubelet pass the declaration on at once.
declare_again() {
	follow_in_west 'Change the declaration' 1 && kubectl annotate pod -l app.kubernetes.io/component=operator --overwrite "round=$RANDOM" &&
		wait_for 120 not prints 'Everything is as declared' operator plan
}

block automate/kubernetes.md 'Start the journal and the operator' 3 | sed -n '/clusters.west/,/^$/p' | sed s/west.example/cluster.local/ >declaration.toml
cat >>declaration.toml <<'END'
resources.server.limits.memory = "256Mi"

[clusters.west.pods]
labels = { team = "data" }
tolerations = [{ key = "dedicated", operator = "Exists" }]
service-account-name = "backup"
security-context = { runAsUser = 20002, runAsGroup = 20002, fsGroup = 20002 }

[rules.one-site]
master = "west"

[instances.orders]
rule = "one-site"
containers = 2
port = 6379
secret = "orders-password"
END

need 'the cluster starts' start_cluster a a b
need 'the operator installs' install_operator
need 'the instance is well' settle
check 'the cells run under the declared user' prints '^20002$' kubectl exec orders-0 -c proxy -- id -u
check 'one cell is in the second zone' prints node3 kubectl get pods -l team=data -o wide
service=$(address_of orders)
cp orders-password password
check "the backlog suits the server's limit" prints '^16777216$' client CONFIG GET repl-backlog-size
background ledger ledger reconnect connections "$service"

echo 'restart = "for a test"' >>declaration.toml
need 'a roll-out begins' declare_again
need 'the roll-out ends' settle
check 'the roll-out has refused no connection' not grep -i refused connections
check 'a cell loses its Pod' kubectl delete pod orders-0 --grace-period 0 --force
need 'the instance is well again' settle
check 'no acknowledged write is lost' ledger check connections "$service"
