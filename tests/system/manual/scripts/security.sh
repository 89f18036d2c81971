run '--cell 10.0.0.1'
diff <(grep ^certs/ "$OUT") "$(block certs/admin text)"

# The first node gets a certificate from the page's signing request.
run 'openssl req'
mkdir own
cp key.pem certs/admin/ca.pem own
openssl x509 -req -in journal-1.csr -copy_extensions copy -CA own/ca.pem -CAkey certs/ca-key.pem -out own/cert.pem

# /etc/redoubt/tls leads to each process's own disk, so that all can use the page's paths.
ln -s /var/lib/redoubt/tls /etc/redoubt/tls
install_certificate() { install -D -t "$WORK/disks/$1/tls" "$2"/*.pem; }
install_certificate journal-1 own
install_certificate journal-2 certs/node-10.0.0.4
install_certificate journal-3 certs/node-10.0.0.5
for name in replay server proxy; do install_certificate $name certs/cell-10.0.0.1; done
cp -r certs/admin /var/lib/redoubt/tls
cat "$(block cluster-ca)" "$(block tls-listen)" >/etc/redoubt/redoubt.toml
export REDOUBT_CONFIG=/etc/redoubt/redoubt.toml

start_journal
spawn replay redoubt-replay
spawn server redis-server "$(block tls-replication text)" --port 7201 --dir /var/lib/redoubt --protected-mode no
spawn proxy redoubt-proxy --listen 10.0.0.1:6379
eventually is OK client set key value
eventually status_has 'all(.nodes[]; .error == null and (.is_open_to_all | not))'
refused env -u REDOUBT_CONFIG redoubt status

run '--journals orders'
redoubt journal create orders
reports=(--cluster-cert certs/reports@orders/cert.pem --cluster-key certs/reports@orders/key.pem)
redoubt tail --journal orders "${reports[@]}"
refused redoubt tail "${reports[@]}"

# A running node presents its renewed certificate.
before=$(openssl x509 -in certs/node-10.0.0.3/cert.pem)
run 'redoubt certs certs --node 10.0.0.3'
renewed=$(openssl x509 -in certs/node-10.0.0.3/cert.pem)
[ "$renewed" != "$before" ]
install_certificate journal-1 certs/node-10.0.0.3
kill -HUP "${pids[journal-1]}"
presented() {
    openssl s_client -connect 10.0.0.3:7100 -cert certs/admin/cert.pem -key certs/admin/key.pem </dev/null | openssl x509
}
eventually is "$renewed" presented
eventually status_has 'all(.nodes[]; .error == null)'

# The nodes refuse the revoked certificate, and accept its successor.
cp -r certs/admin revoked
run '--revoke'
cp certs/admin/*.pem /var/lib/redoubt/tls
for node in 1 2 3; do
    install_certificate "journal-$node" "certs/node-10.0.0.$((node + 2))"
done
eventually refused redoubt tail --journal orders --cluster-cert revoked/cert.pem --cluster-key revoked/key.pem
eventually status_has 'all(.nodes[]; .error == null)'
