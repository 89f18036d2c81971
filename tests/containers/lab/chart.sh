# Installs and observes the chart's release `redoubt`.

# install_chart ARGUMENT...: follows the manual, and gives `helm install` the arguments too.
install_chart() {
	follow setup/helm.md Install 1 && follow setup/helm.md Install 2 && follow setup/helm.md Install 3 "$@" && cp secret/password password
}
upgrade() { helm upgrade redoubt packaging/helm/redoubt --reuse-values "$@"; }
admin() { kubectl exec deployment/redoubt-admin -- redoubt "$@"; }

are_ready() {
	kubectl get statefulsets -o json | jq -e '.items | length > 0 and all(
		.metadata.generation == .status.observedGeneration and (.status | .readyReplicas == .replicas and .updatedReplicas == .replicas))' &&
		kubectl get pods -o json | jq -e '.items | all(.metadata.deletionTimestamp == null)'
}
settle() { wait_for 400 are_ready && wait_for 90 admin health; }

serving_cell() { admin status --output json 2>/dev/null | jq -r '.cells[] | select(.writes).name'; }
node_of() { kubectl get pod "$1" -o jsonpath='{.spec.nodeName}' | tr -dc 0-9; }
address_of() { echo "$(kubectl get service "$1" -o jsonpath='{.spec.clusterIP}'):6379"; }

# client ARGUMENT...: runs redis-cli against the Service at $service.
client() { REDISCLI_AUTH=$(cat password) "$TOOLS/redis/bin/redis-cli" -e -h "${service%:*}" "$@"; }
