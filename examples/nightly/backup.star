# A dump of the database `db` each night. `covey show backup` lists the runs, `covey job trigger backup` starts one now.

job(
    name = "backup",
    kind = "batch",
    schedule = "0 3 * * *",
    timezone = "Europe/Berlin",
    deadline = "2h",
    retries = 2,
    # The directory of the backups is on this node.
    require = ["backup=yes"],
    task = dict(
        image = "postgres:17",
        command = ["sh", "-c", "pg_dump -h db -U postgres postgres > /backup/${COVEY_RUN_TIME}.sql"],
        env = {"PGPASSWORD": "app"},
        volumes = [dict(name = "backup", path = "/backup")],
    ),
)
