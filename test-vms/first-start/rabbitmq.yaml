name: app
services:
  server:
    image: rabbitmq:3
    volumes:
      - data:/var/lib/rabbitmq
    healthcheck:
      # This runs as root and creates a missing cookie. It also passes before the server accepts clients.
      test: rabbitmq-diagnostics -q ping
      interval: 30s
      timeout: 30s
      retries: 3

  client:
    image: rabbitmq:3
    command:
      - bash
      - -ec
      # The server's first response to an AMQP client contains its product name.
      - |
        exec 3<>/dev/tcp/server/5672
        printf 'AMQP\x00\x00\x09\x01' >&3
        grep --quiet --null-data RabbitMQ <&3
        echo served
    restart: "no"
    depends_on:
      server: { condition: service_healthy }

volumes:
  data:
