//! Recognizes a deployment in Kubernetes, and translates the remedies for it.

use crate::output;

/// Whether `address` has the name that a headless Service gives a Pod.
pub(crate) fn is_pod(address: &str) -> bool {
    address.contains(".svc.") || address.contains(".svc:")
}

/// Says how to follow a remedy in a Pod, if the nodes at `endpoints` are Pods. Call it after printing remedies.
pub(crate) fn note_commands(endpoints: &str) {
    if is_pod(endpoints) {
        output::note(
            "In Kubernetes, follow a remedy with these commands. A cell's containers are server, proxy and replay.
  reach a server at 127.0.0.1:PORT   kubectl exec -it POD -c server -- redis-cli -p PORT --askpass
  read a program's log               kubectl logs POD -c CONTAINER
  restart a program                  kubectl delete pod POD
  change a flag                      helm upgrade --reuse-values, or edit the operator's declaration",
        );
    }
}
