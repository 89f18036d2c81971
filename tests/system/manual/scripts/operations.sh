echo a-token-for-metrics >/etc/redoubt/metrics-token
echo a-password >/etc/redoubt/redis-password
redoubt certs certs --cell 10.0.0.1 >/dev/null
cp certs/cell-10.0.0.1/ca.pem /etc/redoubt/ca.crt
cp certs/cell-10.0.0.1/cert.pem /etc/redoubt/proxy.crt
cp certs/cell-10.0.0.1/key.pem /etc/redoubt/proxy.key
mkdir /run/redis

start_node 1 --config "$(block metrics-token-file)"
start_node 2
start_node 3
bootstrap
start_replay a
start_server a --bind 127.0.0.1 10.0.0.1 --unixsocket /run/redis/redis.sock --tls-port 6380 \
    --tls-ca-cert-file /etc/redoubt/ca.crt --tls-cert-file /etc/redoubt/proxy.crt --tls-key-file /etc/redoubt/proxy.key

# The proxy's connections: it serves with each of the page's configurations.
run 'acl setuser'
printed '^OK$'
start_proxy a --config "$(block upstream-user)"
eventually is OK client set key precious
says user=redoubt redis-cli -p 7201 client list

restart_proxy_with() {
    stop proxy-a
    start_proxy a --config "$(block "$1")" "${@:2}"
}
restart_proxy_with upstream-tls
eventually says laddr=10.0.0.1:6380 client client info
restart_proxy_with unix:
eventually says laddr=/run/redis/redis.sock client client info
restart_proxy_with proxy-protocol
ask_with_header() (
    exec 4<>/dev/tcp/10.0.0.1/6379
    printf 'PROXY TCP4 10.0.0.9 10.0.0.1 50000 6379\r\nGET key\r\n' >&4
    head -n 2 <&4
)
eventually says precious ask_with_header
restart_proxy_with tls-listen --allow-plaintext
eventually is precious client -p 7443 --tls --cacert /etc/redoubt/ca.crt \
    --cert /etc/redoubt/proxy.crt --key /etc/redoubt/proxy.key get key

# The metrics need the token.
run 'curl'
printed '^redoubt_journal_is_open_to_all 1'
says 401 curl -fsS http://10.0.0.3:9101/metrics
