# Two active gates in front of one S3 store, three members of etcd for their marks, and HAProxy, which sends requests to
# the gates in turn. Start it with `docker compose up --build -d --wait`. Clients connect to http://127.0.0.1:8080.
#
# This example shows what happens when one part fails. It doesn't protect against the loss of the machine, because all
# parts run on it. It has no TLS. S3_ACCESS_KEY and S3_SECRET_KEY set other keys for the store. Try:
#
#   S3='curl -sS -i --aws-sigv4 aws:amz:us-east-1:s3 --user fencegate:not-a-secret -H x-amz-content-sha256:UNSIGNED-PAYLOAD'
#   URL=http://127.0.0.1:8080
#   $S3 -X PUT -H 'Fencing-Token: 33' $URL/orders                         # 200: creates a bucket
#   $S3 -T README.md -H 'Fencing-Token: 33' $URL/orders/1                 # 200
#   $S3 -T README.md -H 'Fencing-Token: 34' $URL/orders/1                 # 200: a new holder
#   $S3 -T README.md -H 'Fencing-Token: 33' $URL/orders/1                 # 412: the token is stale
#   docker compose kill gate-1
#   $S3 -T README.md -H 'Fencing-Token: 34' $URL/orders/1                 # 200: the holder goes on at gate-2
#   $S3 -T README.md -H 'Fencing-Token: 33' $URL/orders/1                 # 412
#   docker compose exec gate-2 fencegate fences gates -c /etc/fencegate/fencegate.yaml   # gate-1 is retired after 5 s
#   docker compose exec etcd-1 etcdctl get --prefix /fencegate/compose/
#   docker compose down -v
#
# After the kill, a new holder of gate-1's buckets waits until 70 s after gate-1 is retired.
name: fencegate

x-etcd: &etcd
  image: quay.io/coreos/etcd:v3.6.12
  restart: unless-stopped
  networks: [marks]
  stop_grace_period: 15s
  healthcheck:
    # A member is healthy only if most members answer.
    test: ["CMD", "etcdctl", "endpoint", "health"]
    interval: 2s
    timeout: 5s
    retries: 15

x-etcd-environment: &etcd-environment
  ETCD_DATA_DIR: /data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
  ETCD_INITIAL_CLUSTER_STATE: new
  ETCD_INITIAL_CLUSTER_TOKEN: fencegate
  # Removes old revisions. fencegate needs only the latest one of each key.
  ETCD_AUTO_COMPACTION_MODE: periodic
  ETCD_AUTO_COMPACTION_RETENTION: 1h

x-gate: &gate
  # The service admin-token builds this image.
  image: fencegate:local
  pull_policy: never
  restart: unless-stopped
  networks: [front, store, marks]
  volumes:
    - ./config/compose/fencegate.yaml:/etc/fencegate/fencegate.yaml:ro
    - admin:/var/lib/fencegate:ro
  depends_on: &gate-depends-on
    etcd-1: { condition: service_healthy }
    etcd-2: { condition: service_healthy }
    etcd-3: { condition: service_healthy }
    s3: { condition: service_healthy }
    admin-token: { condition: service_completed_successfully }
  # Longer than drain_delay (3s) and shutdown_timeout (75s) together. If Docker kills a gate earlier, the stop counts as
  # a crash.
  stop_grace_period: 90s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Each client connection is an open file, and so is each connection to the store.
  ulimits: { nofile: 65536 }

services:
  etcd-1:
    <<: *etcd
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-1
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-1:2380
    volumes: ["etcd-1:/data"]

  etcd-2:
    <<: *etcd
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-2
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-2:2380
    volumes: ["etcd-2:/data"]

  etcd-3:
    <<: *etcd
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-3
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-3:2380
    volumes: ["etcd-3:/data"]

  # The store: a folder that is served as S3. Only the gates can reach it, so every write goes through them.
  s3:
    image: versity/versitygw:v1.8.0
    restart: unless-stopped
    networks: [store]
    command: ["--port", ":7070", "--health", "/health", "posix", "/data"]
    environment:
      ROOT_ACCESS_KEY: ${S3_ACCESS_KEY:-fencegate}
      ROOT_SECRET_KEY: ${S3_SECRET_KEY:-not-a-secret}
    volumes: ["objects:/data"]
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:7070/health"]
      interval: 2s
      timeout: 5s
      retries: 15

  # Creates the token of the admin addresses at the first start, then exits.
  admin-token:
    image: fencegate:local
    build: .
    network_mode: none
    volumes: ["admin:/var/lib/fencegate"]
    entrypoint: ["sh", "-euc"]
    command:
      - |
        cd /var/lib/fencegate
        test -s admin-token || { head -c 24 /dev/urandom | base64 > admin-token.new && mv admin-token.new admin-token; }
    healthcheck: { disable: true }

  gate-1:
    <<: *gate

  gate-2:
    <<: *gate

  balancer:
    image: haproxy:3.2.23-alpine
    restart: unless-stopped
    networks: [front]
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["./config/compose/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    depends_on:
      gate-1: { condition: service_healthy }
      gate-2: { condition: service_healthy }
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

networks:
  # Clients reach only the load balancer.
  front:
  # `internal`: these two networks have no connection to the outside.
  store: { internal: true }
  marks: { internal: true }

volumes:
  etcd-1:
  etcd-2:
  etcd-3:
  objects:
  admin:
