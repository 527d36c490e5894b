#!/bin/sh
# Runs in the guest of scripts/kernel-test, which has one CPU and the databases demo.app, demo.more and other.other.
export PATH=/bin:/usr/lib/postgresql/15/bin PGCONNECT_TIMEOUT=20
units=/sys/fs/cgroup/system.slice/system-quorate.slice
top=$units/quorate@n1.service

admin() { psql -XAtq postgresql://admin:admin@127.0.0.1:19532/quorate -c "$1" 2>&1; }
sql() { psql -XAtq "postgresql://demo:demo@127.0.0.1:19432/$1" -c "$2" -c "$3" 2>&1; }
fail() { echo "FAILED: $*"; tail -n 8 /var/n?.log; exit 1; }
# What, and a command that must succeed within a minute.
expect() {
    what=$1 && shift
    for _ in $(seq 60); do "$@" && echo "ok: $what" && return; sleep 1; done
    fail "$what"
}
between() { [ "$2" -ge "$3" ] && [ "$2" -le "$4" ] && echo "ok: $1: $2" || fail "$1: $2 is not within $3 and $4"; }

is_whole() {
    [ "$(admin 'SHOW REPLICAS' | grep -c 'ary|running')" = 9 ] && [ "$(admin 'SHOW NODES' | grep -c '|cgroup v2|')" = 3 ] || return 1
    # Each daemon is alone in its group, and each of its two servers has postmasters in its own.
    for unit in "$units"/quorate@n?.service; do
        [ "$(cat "$unit/cgroup.procs" "$unit/daemon/cgroup.procs" | wc -l)" = 1 ] || return 1
        [ "$(grep -l . "$unit"/s*-system/cgroup.procs | wc -l)" = 2 ] || return 1
    done
}
is_on_n1() {
    admin 'SHOW REPLICAS' | grep "^${1%.*}|${1#*.}|" | grep '|n1|' | grep -q 'primary|running' && return
    admin "SWITCHOVER DATABASE $1 TO n1" >/dev/null
    return 1
}
has_quota() { grep -q "^$1 " "$top"/s*-sessions/cpu.max; }
has_sessions() { [ "$(cat "$top"/s*-sessions/r*/cgroup.procs | wc -l)" = "$1" ]; }
hog() { sql "$1" "SET statement_timeout = '$2s'" 'DO $$ BEGIN LOOP END LOOP; END $$' >/dev/null; }
# The milliseconds of the sessions of demo, then of other.
used() { for group in $(ls "$top" | grep sessions | sort -k1.2n); do awk '/^usage_usec/ { print int($2 / 1000) }' "$top/$group/cpu.stat"; done; }
# Sets $demo and $other to what they use in two seconds.
measure() {
    set -- $(used; sleep 2; used)
    demo=$(($3 - $1)) other=$(($4 - $2))
}

echo "$(uname -r), $(systemctl --version | head -n 1)"
systemctl start quorate@n1 quorate@n2 quorate@n3
expect 'the groups are built without any setting' is_whole
for database in demo.app demo.more other.other; do expect "$database is on n1" is_on_n1 $database; done

# The first logins after a switchover take seconds under emulation, so the measurement waits for all sessions.
for database in app app app more more more other; do hog $database 8 & done
expect 'busy sessions are moved to their groups' has_sessions 7
measure && wait
between 'percent of the CPU for one session beside six of another server' $((100 * other / (demo + other))) 45 55

admin "ALTER SERVER demo SET BUDGET (cpu_max = 0.1, memory = '64MB')" >/dev/null
expect 'the budget is a quota' has_quota 2000
for database in app more; do hog $database 5 & done
sleep 2 && measure && wait
between 'milliseconds of two databases in 2 s, with a budget of 0.1' $demo 180 220

admin 'ALTER SERVER demo RESET BUDGET (cpu_max)' >/dev/null
sql app '' "SELECT length(repeat('x', 200000000))" | grep 'its budget of 64MB' || fail 'a large allocation'
sql app '' "CREATE UNLOGGED TABLE t AS SELECT n, repeat('x', 1000) AS pad FROM generate_series(1, 4000) n; ANALYZE t"
many="SELECT n, pad FROM t$(printf ' UNION ALL TABLE t%.0s' $(seq 63))"
sql app "SET work_mem = '1GB'; SET jit = off; SET enable_mergejoin = off; SET enable_nestloop = off; SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0" \
    "SELECT max(length(a.pad) + length(b.pad)) FROM ($many) a JOIN ($many) b ON a.n = b.n + 3999" |
    grep 'its budget of 64MB' || fail 'a parallel hash table'
echo "ok: private and shared memory are limited with the unit's capabilities"

systemctl daemon-reload
expect 'the groups outlast a reload of systemd' is_whole
systemctl kill --kill-whom=main -s KILL quorate@n2 && sleep 3
expect 'they are built again after a crash' is_whole
systemctl restart quorate@n3
expect 'and after a restart' is_whole
[ "$(sql app 'CREATE TABLE u ()' 'SELECT 1')" = 1 ] || fail 'a commit'
if grep -A 4 'panicked at' /var/n?.log; then fail 'a daemon has panicked'; fi
echo 'all checks passed'
