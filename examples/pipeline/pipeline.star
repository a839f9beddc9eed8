# Three batch jobs, each after the one before. It works as it is in `covey dev`:
#
#   covey run examples/pipeline/pipeline.star --wait
#
# With `schedule = "@daily"` in `step`, the whole pipeline runs each night.

def step(name, count, after):
    job(
        name = name,
        kind = "batch",
        # Each index succeeds once. A task finds its part of the work by $COVEY_INDEX.
        count = count,
        after = after,
        retries = 5,
        deadline = "10m",
        # `hello` stands for your program: it exits with 0 after a second.
        task = dict(image = "hello:1", command = ["/hello", "--exit-after", "1000"], memory = "64MiB"),
    )

step("extract", count = 2, after = [])
step("transform", count = 6, after = ["extract"])
step("report", count = 1, after = ["transform"])
