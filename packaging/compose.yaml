# Three members on one machine, with the files of `holm init --tls` in ./harbour. README.md has the
# steps. The tests read `command`, `test` and the variables, so keep each on one line.
name: holm

x-member: &member
  image: holm
  pull_policy: never
  command: ["serve", "--bootstrap-if-empty", "--config", "/etc/holm/node/holm.toml"]
  environment:
    - HOLM_LISTEN=0.0.0.0:7600
    - HOLM_HTTP=0.0.0.0:7680
  healthcheck:
    test: ["CMD", "holm", "status", "--ready", "--endpoint", "https://127.0.0.1:7680", "--ca", "/etc/holm/ca.pem"]
    interval: 5s
    start_period: 1m
  # With `unless-stopped`, a container that has received any signal stays down after a reboot.
  restart: always
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  mem_limit: 1g
  ulimits:
    nofile: 65536

# At its first start, a member moves the mark of a new cluster from nodeN/mark to its volume.
services:
  holm-1:
    <<: *member
    ports: ["127.0.0.1:7681:7680"]
    volumes:
      - &topology ./harbour/topology.toml:/etc/holm/topology.toml:ro
      - &ca ./harbour/client/ca.pem:/etc/holm/ca.pem:ro
      - ./harbour/node1:/etc/holm/node:ro
      - ./harbour/node1/mark:/etc/holm/node/mark
      - data-1:/var/lib/holm
  holm-2:
    <<: *member
    ports: ["127.0.0.1:7682:7680"]
    volumes:
      - *topology
      - *ca
      - ./harbour/node2:/etc/holm/node:ro
      - ./harbour/node2/mark:/etc/holm/node/mark
      - data-2:/var/lib/holm
  holm-3:
    <<: *member
    ports: ["127.0.0.1:7683:7680"]
    volumes:
      - *topology
      - *ca
      - ./harbour/node3:/etc/holm/node:ro
      - ./harbour/node3/mark:/etc/holm/node/mark
      - data-3:/var/lib/holm

volumes:
  data-1:
  data-2:
  data-3:
