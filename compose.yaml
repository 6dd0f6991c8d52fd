# A three-node cluster and a key-value participant, for trying decree:
#
#   docker compose up --build --wait
#   docker compose exec n1 /decree participant put bank --target bank:7401 --config '{"insecure":true}'
#   docker compose exec n1 /decree tx submit --branch bank='{"ops":[{"op":"add","key":"n","amount":1}]}'
#   docker compose kill n2      # then submit again
#   docker compose down -v
#
# On the host, the nodes serve gRPC at 127.0.0.1:7101 to 7103 and HTTP at 7201 to 7203.
# There, and in the web UI, a change to the cluster needs a node's operator token:
#
#   export DECREE_OPERATOR_TOKEN=$(docker compose exec -T n1 /decree token show)
#
# Every service runs without TLS (insecure), because the Compose network is private.
# In any other environment, use certificates (docs/operate/security.md).
name: decree

x-node: &node
  image: decree
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 15s # longer than stop-timeout

x-settings: &settings
  DECREE_PEERS: n1=n1:7301,n2=n2:7301,n3=n3:7301
  DECREE_AUTO_ADMIT: "true"
  DECREE_RAFT_ADDR: 0.0.0.0:7301
  DECREE_GRPC_ADDR: 0.0.0.0:7101
  DECREE_HTTP_ADDR: 0.0.0.0:7201
  DECREE_DISK_RESERVE: 64MiB
  DECREE_INSECURE: "true"
  DECREE_ENDPOINTS: n1:7101,n2:7101,n3:7101 # for decree in "compose exec"

services:
  n1:
    <<: *node
    build: .
    environment: {<<: *settings, DECREE_NODE_ID: n1, DECREE_GRPC_ADVERTISE: "n1:7101"}
    ports: ["127.0.0.1:7101:7101", "127.0.0.1:7201:7201"]
    volumes: ["n1:/var/lib/decree"]
  n2:
    <<: *node
    environment: {<<: *settings, DECREE_NODE_ID: n2, DECREE_GRPC_ADVERTISE: "n2:7101"}
    ports: ["127.0.0.1:7102:7101", "127.0.0.1:7202:7201"]
    volumes: ["n2:/var/lib/decree"]
    depends_on: {n1: {condition: service_started}} # n1 builds the image
  n3:
    <<: *node
    environment: {<<: *settings, DECREE_NODE_ID: n3, DECREE_GRPC_ADVERTISE: "n3:7101"}
    ports: ["127.0.0.1:7103:7101", "127.0.0.1:7203:7201"]
    volumes: ["n3:/var/lib/decree"]
    depends_on: {n1: {condition: service_started}}
  bank:
    <<: *node
    command: [participant, kv, --listen, "0.0.0.0:7401", --path, /var/lib/decree/bank.db, --insecure]
    volumes: ["bank:/var/lib/decree"]
    healthcheck: {test: [CMD, /decree, health, --endpoints, "127.0.0.1:7401", --patience, 2s]}
    depends_on: {n1: {condition: service_started}}

volumes: {n1: , n2: , n3: , bank: }
