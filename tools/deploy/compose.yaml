# Three nodes with TLS and the user admin, on one machine. After tools/deploy/build.sh, here:
#
#   docker build --tag coronet --file Containerfile ../../target/packages
#   docker compose up --detach
#   docker compose run --rm cli cluster create     (only the first time)
#   docker compose run --rm cli status
name: coronet

x-image: &image
  image: coronet
  pull_policy: never

x-node: &node
  <<: *image
  command: [coronetd, --config, /secrets/coronet.toml]
  depends_on: {setup: {condition: service_completed_successfully}}
  restart: on-failure
  stop_grace_period: 90s
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges, seccomp=seccomp.json]
  mem_limit: 1g
  healthcheck:
    test: [CMD, coronet, --ca, /secrets/ca.crt, --cert, /secrets/node.crt, ping]
    interval: 5s

x-settings: &settings
  CORONET_DATA_DIR: /var/lib/coronet
  CORONET_CORES_DATA: "1"
  CORONET_LISTEN_CLIENTS: 0.0.0.0:4720
  CORONET_LISTEN_PEERS: 0.0.0.0:4721
  CORONET_CLUSTER_INITIAL_NODES: 10.47.20.201:4721,10.47.20.202:4721,10.47.20.203:4721
  CORONET_TLS_CA: /secrets/ca.crt
  CORONET_TLS_CERT: /secrets/node.crt
  CORONET_TLS_KEY: /secrets/node.key
  CORONET_AUTH_USERS: /secrets/users.toml

services:
  # Runs once. The nodes share one certificate, so each could act as the others.
  # The key of the authority stays in the volume admin.
  setup:
    <<: *image
    user: root
    network_mode: none
    volumes: [admin:/admin, secrets:/secrets]
    command:
      - sh
      - -ec
      - |
        cd /secrets
        if [ -e coronet.toml ]; then exit; fi
        coronet certs create /admin --node 10.47.20.201,10.47.20.202,10.47.20.203 --client admin
        coronet user add admin --certificate --grant all
        cp /admin/ca.crt .
        mv /admin/node-*.crt node.crt
        mv /admin/node-*.key node.key
        echo "cluster.context_secret = '$$(head -c 24 /dev/urandom | base64)'" > coronet.toml
        chown -R coronet: /admin /secrets

  node1:
    <<: *node
    environment: {<<: *settings, CORONET_CLUSTER_RACK: a}
    ports: ["127.0.0.1:4720:4720", "127.0.0.1:4722:4722"]
    networks: {default: {ipv4_address: 10.47.20.201}}
    volumes: [data1:/var/lib/coronet, secrets:/secrets:ro]

  node2:
    <<: *node
    environment: {<<: *settings, CORONET_CLUSTER_RACK: b}
    ports: ["127.0.0.1:4730:4720", "127.0.0.1:4732:4722"]
    networks: {default: {ipv4_address: 10.47.20.202}}
    volumes: [data2:/var/lib/coronet, secrets:/secrets:ro]

  node3:
    <<: *node
    environment: {<<: *settings, CORONET_CLUSTER_RACK: c}
    ports: ["127.0.0.1:4740:4720", "127.0.0.1:4742:4722"]
    networks: {default: {ipv4_address: 10.47.20.203}}
    volumes: [data3:/var/lib/coronet, secrets:/secrets:ro]

  cli:
    <<: *image
    profiles: [cli]
    entrypoint: [coronet]
    environment:
      CORONET_ADDR: 10.47.20.201:4720,10.47.20.202:4720,10.47.20.203:4720
      CORONET_CA: /admin/ca.crt
      CORONET_CERT: /admin/user-admin.crt
    volumes: [admin:/admin:ro]

networks:
  default:
    ipam: {config: [{subnet: 10.47.20.0/24}]}

volumes: {admin: {}, secrets: {}, data1: {}, data2: {}, data3: {}}
