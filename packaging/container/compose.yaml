# Three journal nodes, and two cells with a stock Redis each. All on one machine: to try it, and as a pattern for several.
#     docker compose --file packaging/container/compose.yaml up --build
#     redis-cli -p 6379 set greeting hello; redis-cli -p 6380 get greeting
# The servers have no password, so the proxies' ports are published only on loopback.
name: redoubt

x-redoubt: &redoubt
  image: redoubt
  restart: unless-stopped
  # Answers, the last captured bytes and the lease take a proxy 10 s at most.
  stop_grace_period: 15s
  environment:
    REDOUBT_ENDPOINTS: journal-1:7100,journal-2:7100,journal-3:7100
    REDOUBT_CLUSTER_CA: /etc/redoubt/tls/ca.pem
    REDOUBT_CLUSTER_CERT: /etc/redoubt/tls/cert.pem
    REDOUBT_CLUSTER_KEY: /etc/redoubt/tls/key.pem
  depends_on:
    certs:
      condition: service_completed_successfully

services:
  # Makes an authority at the first start, and new certificates at each one. Every other service mounts only the certificate of its role.
  certs:
    image: redoubt
    build:
      context: ../..
      dockerfile: packaging/container/Containerfile
    # New volumes belong to root.
    user: "0:0"
    command: >-
      sh -c 'redoubt certs /certs --node journal-1,journal-2,journal-3 --cell proxy-a,proxy-b --admin admin
      && chown -R 10001:10001 /certs/*/'
    volumes: ["authority:/certs", "node-tls:/certs/node-journal-1", "cell-tls:/certs/cell-proxy-a", "admin-tls:/certs/admin"]

  journal-1:
    <<: *redoubt
    command: redoubt-journal --name journal-1 --listen journal-1:7100 --dir /var/lib/redoubt/journal
    volumes: ["journal-1:/var/lib/redoubt", "node-tls:/etc/redoubt/tls:ro"]
  journal-2:
    <<: *redoubt
    command: redoubt-journal --name journal-2 --listen journal-2:7100 --dir /var/lib/redoubt/journal
    volumes: ["journal-2:/var/lib/redoubt", "node-tls:/etc/redoubt/tls:ro"]
  journal-3:
    <<: *redoubt
    command: redoubt-journal --name journal-3 --listen journal-3:7100 --dir /var/lib/redoubt/journal
    volumes: ["journal-3:/var/lib/redoubt", "node-tls:/etc/redoubt/tls:ro"]

  # Makes the three nodes one cluster. On one that exists it changes nothing.
  bootstrap:
    <<: *redoubt
    command: redoubt bootstrap
    restart: on-failure
    volumes: ["admin-tls:/etc/redoubt/tls:ro"]
    depends_on: [journal-1, journal-2, journal-3]

  # What depends on another service is stopped before it: the proxy first, while its server still answers.
  # The Redis image's entrypoint loads its modules. Compaction needs the same modules, so it starts its server with that script too.
  replay-a:
    <<: *redoubt
    command: redoubt-replay --name replay-a --listen 0.0.0.0:7301 --allow-no-login --redis-server docker-entrypoint.sh
    volumes: ["replay-a:/var/lib/redoubt", "cell-tls:/etc/redoubt/tls:ro"]
    depends_on: [journal-1, journal-2, journal-3]
  redis-a:
    image: docker.io/library/redis:8.2-bookworm
    restart: unless-stopped
    command: >-
      redis-server --port 7201 --replicaof replay-a 7301 --appendonly no --propagation-error-behavior panic-on-replicas
      --repl-diskless-sync-delay 0 --repl-diskless-load on-empty-db --crash-memcheck-enabled no --protected-mode no
    volumes: ["redis-a:/data"]
    depends_on: [replay-a]
  proxy-a:
    <<: *redoubt
    command: >-
      redoubt-proxy --name a --listen 0.0.0.0:6379 --advertise proxy-a:6379 --peer-listen proxy-a:7400
      --upstream redis-a:7201 --replay replay-a:7301
    volumes: ["proxy-a:/var/lib/redoubt", "cell-tls:/etc/redoubt/tls:ro"]
    ports: ["127.0.0.1:6379:6379"]
    depends_on: [redis-a]

  replay-b:
    <<: *redoubt
    command: redoubt-replay --name replay-b --listen 0.0.0.0:7301 --allow-no-login --redis-server docker-entrypoint.sh
    volumes: ["replay-b:/var/lib/redoubt", "cell-tls:/etc/redoubt/tls:ro"]
    depends_on: [journal-1, journal-2, journal-3]
  redis-b:
    image: docker.io/library/redis:8.2-bookworm
    restart: unless-stopped
    command: >-
      redis-server --port 7201 --replicaof replay-b 7301 --appendonly no --propagation-error-behavior panic-on-replicas
      --repl-diskless-sync-delay 0 --repl-diskless-load on-empty-db --crash-memcheck-enabled no --protected-mode no
    volumes: ["redis-b:/data"]
    depends_on: [replay-b]
  proxy-b:
    <<: *redoubt
    command: >-
      redoubt-proxy --name b --listen 0.0.0.0:6379 --advertise proxy-b:6379 --peer-listen proxy-b:7400
      --upstream redis-b:7201 --replay replay-b:7301
    volumes: ["proxy-b:/var/lib/redoubt", "cell-tls:/etc/redoubt/tls:ro"]
    ports: ["127.0.0.1:6380:6379"]
    depends_on: [redis-b]

volumes:
  authority:
  node-tls:
  cell-tls:
  admin-tls:
  journal-1:
  journal-2:
  journal-3:
  replay-a:
  redis-a:
  proxy-a:
  replay-b:
  redis-b:
  proxy-b:
