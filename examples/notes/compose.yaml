# A Django application with a database, a cache, a migration and a worker. docs/tutorial-application.md walks you through it.
name: notes

x-app: &app
  build: app
  image: notes:1
  environment:
    DB_PASSWORD: ${DB_PASSWORD:?set it in .env}
    SECRET_KEY: ${SECRET_KEY:?set it in .env}
    TITLE: ${TITLE:-Notes}
  depends_on:
    db: { condition: service_healthy }
    cache: { condition: service_healthy }
    migrate: { condition: service_completed_successfully }

services:
  db:
    image: postgres:15
    restart: unless-stopped
    environment:
      POSTGRES_USER: notes
      POSTGRES_PASSWORD: ${DB_PASSWORD:?set it in .env}
    volumes:
      - db:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U notes
      interval: 2s
      start_period: 1m

  cache:
    image: redis:7
    restart: unless-stopped
    command: redis-server --appendonly yes
    volumes:
      - cache:/data
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 2s

  migrate:
    <<: *app
    command: python -m django migrate
    depends_on:
      db: { condition: service_healthy }

  web:
    <<: *app
    restart: unless-stopped
    ports:
      - "8000:8000"
    healthcheck:
      test: [CMD, python, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:8000/health')"]
      interval: 5s
      start_period: 1m

  worker:
    <<: *app
    restart: unless-stopped
    command: celery --app notes.tasks worker --concurrency 2 --loglevel info

volumes:
  db:
  cache:
