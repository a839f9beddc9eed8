select pg_sleep(2);
create table notes (id integer);
