# Three nodes on one machine, each with a volume of its own:
#     echo "POSTHASTE_SECRET=$(posthasted secret)" > node/package/.env
#     docker compose -f node/package/compose.yaml up
# They serve SQS, plain HTTP and the console at localhost:9324 to 9326. See docs/guide/containers.md.
x-node: &node
  image: posthaste:0.2.0
  # node1 builds it.
  pull_policy: never
  command: ["start"]
  restart: unless-stopped
  # A node finishes its requests and hands over first, which takes up to about 15 s.
  stop_grace_period: 30s
  mem_limit: 1g
  environment: &environment
    POSTHASTE_CLUSTER: trial
    POSTHASTE_MEMBERS: 1=node1:7400,2=node2:7400,3=node3:7400
    POSTHASTE_HTTP: 0.0.0.0:9324
    # One of these two must be set, in .env or the shell.
    POSTHASTE_SECRET:
    POSTHASTE_INSECURE:

services:
  node1:
    <<: *node
    build:
      context: ../..
      dockerfile: node/package/Dockerfile
    hostname: node1
    environment:
      <<: *environment
      POSTHASTE_PUBLIC_URL: http${POSTHASTE_SECRET:+s}://localhost:9324
    ports: ["127.0.0.1:9324:9324"]
    volumes: ["node1:/var/lib/posthaste"]
  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *environment
      POSTHASTE_PUBLIC_URL: http${POSTHASTE_SECRET:+s}://localhost:9325
    ports: ["127.0.0.1:9325:9324"]
    volumes: ["node2:/var/lib/posthaste"]
  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *environment
      POSTHASTE_PUBLIC_URL: http${POSTHASTE_SECRET:+s}://localhost:9326
    ports: ["127.0.0.1:9326:9324"]
    volumes: ["node3:/var/lib/posthaste"]

volumes:
  node1:
  node2:
  node3:
