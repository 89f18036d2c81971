# Runs a control plane, CoreDNS, and nodes with containerd, a kubelet, kube-proxy and local volumes.
# The control plane is 10.0.0.1, node I is 10.0.0.1I with Pods in 10.244.I.0/24, and Services are in 10.96.0.0/16.
# Root may lack CAP_SYS_RESOURCE, so no daemon changes its oom_score_adj or its limits.
export KUBECONFIG=$W/kubeconfig
background() { local log=$1; shift; "$@" >> "$W/$log.log" 2>&1 & }

start_control_plane() {
    ip link add lab type bridge; ip addr add 10.0.0.1/24 dev lab; ip link set lab up; sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=0
    # The operator's TLS library refuses a server certificate that is its own authority.
    openssl req -x509 -newkey rsa:2048 -nodes -days 2 -keyout "$W/ca.key" -out "$W/ca.pem" -subj /CN=lab 2> /dev/null
    openssl req -x509 -newkey rsa:2048 -nodes -days 2 -keyout "$W/api.key" -out "$W/api.pem" -subj /CN=api -CA "$W/ca.pem" -CAkey "$W/ca.key" \
        -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=IP:10.0.0.1,IP:10.96.0.1,DNS:kubernetes.default.svc 2> /dev/null
    local token=$(openssl rand -hex 16); echo "$token,admin,1,system:masters" > "$W/tokens"
    { kubectl config set-cluster lab --server https://10.0.0.1:6443 --certificate-authority "$W/ca.pem" --embed-certs
      kubectl config set-credentials admin --token "$token"; kubectl config set-context lab --cluster lab --user admin; kubectl config use-context lab; } > /dev/null
    mkdir -p /run/etcd; background etcd etcd --data-dir /run/etcd/data
    background apiserver kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.0.0.1 --bind-address 10.0.0.1 \
        --tls-cert-file "$W/api.pem" --tls-private-key-file "$W/api.key" --token-auth-file "$W/tokens" --authorization-mode RBAC \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file "$W/api.key" --service-account-signing-key-file "$W/api.key" \
        --service-cluster-ip-range 10.96.0.0/16 --kubelet-preferred-address-types InternalIP --cert-dir "$W/api" \
        --feature-gates PodTopologyLabelsAdmission=true
    wait_for 120 kubectl get --raw /readyz || return
    background controllers kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --root-ca-file "$W/ca.pem" --service-account-private-key-file "$W/api.key" --flex-volume-plugin-dir "$W/flex"
    background scheduler kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    # Answers, also "no such name", are cached for up to 30 s, as the chart's dnsCacheSeconds assumes.
    printf '%s\n' 'cluster.local {' 'bind 10.0.0.1' errors 'kubernetes {' "kubeconfig $KUBECONFIG lab" 'ttl 30' '}' 'cache 30' '}' \
        '. {' 'bind 10.0.0.1' 'template ANY ANY {' 'rcode NXDOMAIN' '}' '}' > "$W/Corefile"
    background coredns coredns -conf "$W/Corefile"
}

node_main() { # I: runs within the node's namespaces
    local d=$W/node$1
    containerd --config "$d/containerd.toml" >> "$d/containerd.log" 2>&1 &
    wait_for 60 ctr version; [ -e "$d/imported" ] || { ctr -n k8s.io images import "$TOOLS/images/all.tar" >> "$d/containerd.log" 2>&1; : > "$d/imported"; }
    kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode iptables --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 --conntrack-max-per-core 0 \
        --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 >> "$d/kube-proxy.log" 2>&1 &
    kubelet --config "$d/kubelet.yaml" --kubeconfig "$KUBECONFIG" --node-ip "10.0.0.1$1" \
        --node-labels "topology.kubernetes.io/zone=$(sed -n "$1p" "$W/zones")" >> "$d/kubelet.log" 2>&1
}
boot_node() { # I: also after crash_node
    local n=node$1 other
    ip netns add "$n"; ip link add "$n" type veth peer name eth0 netns "$n"; ip link set "$n" master lab up
    ip -n "$n" addr add "10.0.0.1$1/24" dev eth0; ip -n "$n" link set eth0 up; ip -n "$n" route add default via 10.0.0.1
    for other in $(seq "$(wc -l < "$W/zones")"); do [ "$other" = "$1" ] || ip -n "$n" route add "10.244.$other.0/24" via "10.0.0.1$other"; done
    ip route replace "10.244.$1.0/24" via "10.0.0.1$1"; nsenter --net="/run/netns/$n" sysctl -qw net.ipv4.ip_forward=1
    background "$n" "$HERE/lab/sandbox" --node "$n" bash -c '. "$HERE/lab/checks.sh"; node_main "$0"' "$1"; echo $! > "$W/$n/pid"
}
# As a power cut, except that the page cache survives: the link goes first, so no peer gets a FIN or a reset.
crash_node() { ip link del "node$1"; kill -KILL "$(cat "$W/node$1/pid")"; ip netns del "node$1"; }

make_node() { # I
    local d=$W/node$1 v; mkdir -p "$d/cni"
    cat > "$d/containerd.toml" <<E
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "lab.invalid/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$TOOLS/deb/usr/lib/cni"
conf_dir = "$d/cni"
E
    cat > "$d/cni/10-lab.conflist" <<E
{"cniVersion": "0.4.0", "name": "lab", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
 "ipam": {"type": "host-local", "subnet": "10.244.$1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
E
    cat > "$d/kubelet.yaml" <<E
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.0.0.1]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: $d/flex
evictionHard: {memory.available: "0%", nodefs.available: "0%", nodefs.inodesFree: "0%", imagefs.available: "0%", imagefs.inodesFree: "0%"}
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
E
    for v in $(seq 8); do
        mkdir -p "$d/volumes/$v"; mkdir -m 700 "$d/volumes/$v/lost+found"
        cat <<E
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: node$1-$v}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: local
  local: {path: $d/volumes/$v}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node$1]}]}]}}
E
    done | kubectl create -f - > /dev/null
}
make_storage_class() {
    kubectl create -f - > /dev/null <<E
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
E
}
start_cluster() { # ZONE...: one for each node
    local i; printf '%s\n' "$@" > "$W/zones"; start_control_plane || return
    make_storage_class
    for i in $(seq $#); do make_node "$i"; boot_node "$i"; done
    for i in $(seq $#); do wait_for 180 kubectl wait --for condition=Ready "node/node$i" --timeout 1s || return; done
    # Services can be reached from the sandbox itself too, through node 1.
    ip route add 10.96.0.0/16 via 10.0.0.11; wait_for 60 kubectl get serviceaccount default
}
