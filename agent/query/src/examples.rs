//! Statements for common questions. The command line, the page and the book show them, and the scenario `sql` checks them.

use api::observe::sql::SqlExample;

/// All examples. Their names are for `covey report sql --example`.
pub static EXAMPLES: [SqlExample; 11] = [
    SqlExample {
        name: "evictions",
        title: "Evictions by band and hour",
        sql: "\
select strftime('%Y-%m-%d %H:00', time_s, 'unixepoch') as hour, band,
  sum(kind = 'evicted') as evicted, sum(kind = 'preempted') as preempted
from events where kind in ('evicted', 'preempted')
group by hour, band order by hour, band",
    },
    SqlExample {
        name: "waste",
        title: "The largest waste",
        sql: "\
select owner, job,
  round(total((cpu_limit_milli - cpu_milli) * seconds) / 3.6e6, 2) as idle_core_hours,
  round(total((memory_limit_bytes - memory_bytes) * seconds) / 3600 / (1 << 30), 2) as idle_gib_hours
from usage where not in_alloc
group by owner, job order by idle_core_hours desc, owner, job limit 10",
    },
    SqlExample {
        name: "restarts",
        title: "Restarts by image",
        sql: "\
select image, count(*) as restarts, count(distinct owner || '/' || job) as jobs
from events where kind = 'restarting'
group by image order by restarts desc, image",
    },
    SqlExample {
        name: "mine",
        title: "What I used last week",
        sql: "\
select job, round(sum(seconds) / 3600.0, 2) as task_hours,
  round(total(cpu_milli * seconds) / 3.6e6, 2) as core_hours,
  round(total(memory_bytes * seconds) / 3600 / (1 << 30), 2) as gib_hours
from usage where owner = current_user() and time_s >= unixepoch('now', '-7 days')
group by job order by job",
    },
    SqlExample {
        name: "charges",
        title: "Requests by month, owner and band",
        sql: "\
select substr(day, 1, 7) as month, owner, band,
  round(sum(cpu_limit_hours), 2) as core_hours, round(sum(memory_limit_gib_hours), 2) as gib_hours
from daily
group by month, owner, band order by month, owner, band",
    },
    SqlExample {
        name: "failures",
        title: "Why tasks fail",
        sql: "\
select owner, job, cause, detail ->> 'code' as code, count(*) as exits
from events where kind = 'exited' and cause != 'stopped' and code is not 0
group by owner, job, cause, code order by exits desc, owner, job, cause, code limit 20",
    },
    SqlExample {
        name: "preemptions",
        title: "Who preempts whom",
        sql: "\
select caused_by, owner || '/' || job as victim, count(*) as times
from events where kind = 'preempted'
group by caused_by, victim order by times desc, caused_by, victim limit 20",
    },
    SqlExample {
        name: "load",
        title: "The load of the cell by hour",
        sql: "\
select strftime('%Y-%m-%d %H:00', min(time_s), 'unixepoch') as hour,
  round(sum(seconds) / 3600.0, 2) as tasks, round(total(cpu_milli * seconds) / 3.6e6, 2) as cores
from usage where not in_alloc
group by time_s / 3600 order by hour",
    },
    SqlExample {
        name: "headroom",
        title: "Memory peaks as a share of the request",
        sql: "\
select owner, job, max(memory_peak_bytes) >> 20 as peak_mib,
  max(memory_peak_bytes * 100 / memory_limit_bytes) as percent_of_request
from usage
group by owner, job order by percent_of_request desc, owner, job limit 10",
    },
    SqlExample {
        name: "kills",
        title: "Memory in the minute before a kill",
        sql: "\
select e.owner, e.job, count(*) as kills, max(u.memory_bytes) >> 20 as mib_before
from events e join usage u using (node, owner, job, task_index)
where e.kind = 'exited' and e.cause = 'oom.limit' and u.time_s = e.time_s / 60 * 60 - 60
group by e.owner, e.job order by kills desc, e.owner, e.job limit 10",
    },
    SqlExample {
        name: "releases",
        title: "How often releases fail",
        sql: "\
select owner, stack, max(release) as latest, count(*) as recorded,
  count(failed_job) as failed
from releases
group by owner, stack order by failed desc, owner, stack",
    },
];
