# A web application with PostgreSQL and Redis.
#
#   covey run examples/web-app/app.star --set image=registry.example/app:7 --wait
#
# The application finds the others at db:5432 and cache:6379, on whichever nodes they run.

image = arg("image", "app:1")

job(
    name = "db",
    band = "production",
    task = dict(
        image = "postgres:17",
        env = {"POSTGRES_PASSWORD": "app"},
        ports = ["pg=5432"],
        # The data stays with the task on its node, also over updates.
        volumes = [dict(name = "data", path = "/var/lib/postgresql/data")],
        health = dict(tcp = "pg", start = "1m"),
        grace = "30s",
    ),
)

job(
    name = "cache",
    band = "production",
    task = dict(
        image = "redis:7",
        ports = ["redis=6379"],
        health = dict(tcp = "redis"),
    ),
)

job(
    name = "web",
    band = "production",
    count = arg("count", 2),
    after = ["db", "cache"],
    task = dict(
        image = image,
        env = {"DATABASE_URL": "postgres://postgres:app@db:5432/postgres", "REDIS_URL": "redis://cache:6379"},
        # Others connect to web:80; the program listens on 8000.
        ports = ["http=80:8000"],
        health = dict(http = "/healthz", port = "http"),
    ),
)
