# The dashboard, `concord run` and their servers on one machine. See config/README.md.
name: concord

x-project: &project
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  environment:
    SECRET_KEY: ${SECRET_KEY:?set it in deploy/.env}
    SIGNING_KEYS: ${SIGNING_KEYS:?set it in deploy/.env}
    ENCRYPTION_KEYS: ${ENCRYPTION_KEYS:?set it in deploy/.env}
    AUDIT_KEYS: ${AUDIT_KEYS:?set it in deploy/.env}
    READ_ONLY: ${READ_ONLY:-0}
    DATABASE_URL: postgres://concord@postgres/concord
    DATABASE_PASSWORD: ${POSTGRES_PASSWORD:?set it in deploy/.env}
    REDIS_URL: redis://redis:6379/0
    REDIS_PASSWORD: ${REDIS_PASSWORD:?set it in deploy/.env}
    RABBITMQ_URL: amqp://concord@rabbitmq:5672//
    RABBITMQ_PASSWORD: ${RABBITMQ_PASSWORD:?set it in deploy/.env}
    BROKER: rabbitmq
    ZOOKEEPER_HOSTS: zookeeper:2181
    # Plain HTTP on the loopback. Behind a TLS proxy, set all five of these in deploy/.env.
    HTTPS: ${HTTPS:-0}
    BEHIND_PROXY: ${BEHIND_PROXY:-0}
    FORWARDED_ALLOW_IPS: ${FORWARDED_ALLOW_IPS:-127.0.0.1}
    ALLOWED_HOSTS: 127.0.0.1,${ALLOWED_HOSTS:-localhost}
    ORIGINS: ${ORIGINS:-http://127.0.0.1:8000,http://localhost:8000}
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-after-migration: &after-migration
  restart: unless-stopped
  stop_grace_period: 30s # longer than the timeouts in the commands
  depends_on:
    migrate: { condition: service_completed_successfully }

x-probe: &probe
  interval: 10s
  timeout: 10s
  retries: 12

services:
  migrate:
    <<: *project
    command: python manage.py migrate --no-input
    depends_on:
      postgres: { condition: service_healthy }
      redis: { condition: service_healthy }
      rabbitmq: { condition: service_healthy }
      zookeeper: { condition: service_healthy }

  worker:
    <<: [*project, *after-migration]
    command: python manage.py concord run --drain-timeout 25

  web:
    <<: [*project, *after-migration]
    command: >-
      uvicorn config.asgi:application --host 0.0.0.0 --port 8000
      --lifespan off --ws-max-size 65536 --timeout-graceful-shutdown 25
    ports: ["127.0.0.1:8000:8000"]
    healthcheck:
      <<: *probe
      test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/readyz')"]

  postgres:
    image: postgres:17
    user: postgres
    restart: unless-stopped
    command: postgres -c max_connections=200 -c max_prepared_transactions=200
    environment:
      POSTGRES_USER: concord
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set it in deploy/.env}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck:
      <<: *probe
      # Over TCP, because the temporary server of the first start listens only on its socket.
      test: [CMD, pg_isready, --host, 127.0.0.1, --username, concord]

  redis:
    image: redis:7.4
    user: redis
    restart: unless-stopped
    command:
      [redis-server, --appendonly, "yes", --aof-load-truncated, "no", --maxmemory-policy, noeviction,
       --requirepass, "${REDIS_PASSWORD:?set it in deploy/.env}"]
    environment:
      REDISCLI_AUTH: ${REDIS_PASSWORD:?set it in deploy/.env}
    volumes: ["redis:/data"]
    healthcheck:
      <<: *probe
      test: [CMD-SHELL, "redis-cli ping | grep -q PONG"]

  rabbitmq:
    image: rabbitmq:4.1
    user: rabbitmq
    restart: unless-stopped
    hostname: rabbitmq # RabbitMQ stores its data under the host's name
    environment:
      RABBITMQ_DEFAULT_USER: concord
      RABBITMQ_DEFAULT_PASS: ${RABBITMQ_PASSWORD:?set it in deploy/.env}
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    healthcheck:
      <<: *probe
      test: [CMD, rabbitmq-diagnostics, --quiet, check_port_connectivity]

  zookeeper:
    image: zookeeper:3.8
    user: zookeeper
    restart: unless-stopped
    environment:
      ZOO_ADMINSERVER_ENABLED: "false"
      ZOO_AUTOPURGE_PURGEINTERVAL: "1" # hours; otherwise old transaction logs fill the disk
    volumes: ["zookeeper-data:/data", "zookeeper-log:/datalog"]
    healthcheck:
      <<: *probe
      test: [CMD, zkServer.sh, status]

volumes:
  postgres:
  redis:
  rabbitmq:
  zookeeper-data:
  zookeeper-log:
