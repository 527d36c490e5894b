#!/bin/sh
# Restores a database of this archive with sh, zstd, age and PostgreSQL. See README.
set -eu
umask 077
LC_ALL=C
export LC_ALL

die() { echo "restore.sh: $*" >&2; exit 1; }

# unpack OBJECT FILE. There is no pipe, because it would hide a failure of age.
unpack() {
    case $1 in
    *.age) age -d -i "$RESTORE_WORK/keys" "$1" >"$RESTORE_WORK/packed" && zstd -qdc "$RESTORE_WORK/packed" >"$2" ;;
    *) zstd -qdc "$1" >"$2" ;;
    esac
}

# resize FILE BYTES
resize() { dd if=/dev/null of="$1" bs=1 seek="$2" 2>/dev/null; }

fact() { sed -n "s/^$1 //p" "$RESTORE_BRANCH/facts"; }

# PostgreSQL's restore_command. It takes status 1 for the end of the log, and one above 125 for a failure.
if [ "${1:-}" = --log ]; then
    whole=$RESTORE_BRANCH/log/$2$RESTORE_ENDING
    if [ -e "$whole" ]; then unpack "$whole" "$3" || exit 200; exit 0; fi
    reached=0
    : >"$RESTORE_WORK/segment"
    for piece in "$RESTORE_BRANCH/log/$2"_*"$RESTORE_ENDING"; do
        [ -e "$piece" ] || exit 1
        range=${piece##*/}; range=${range#*_}; from=$((0x${range%%_*})); range=${range#*_}; to=$((0x${range%%_*}))
        if [ "$from" -gt "$reached" ]; then break; elif [ "$to" -le "$reached" ]; then continue; fi
        unpack "$piece" "$RESTORE_WORK/piece" || exit 200
        tail -c "+$((reached - from + 1))" "$RESTORE_WORK/piece" >>"$RESTORE_WORK/segment" || exit 200
        reached=$to
    done
    [ "$reached" -gt 0 ] || exit 1
    resize "$RESTORE_WORK/segment" "$(fact segment)" && mv "$RESTORE_WORK/segment" "$3" || exit 200
    exit 0
fi

usage="usage: sh restore.sh [-k RECOVERY_KEY_FILE] [-t 'YYYY-MM-DD HH:MM:SS'] BRANCH NEW_DATA_DIRECTORY"
key='' time=''
while getopts k:t: option; do
    case $option in k) key=$OPTARG ;; t) time=${OPTARG:-none} ;; *) die "$usage" ;; esac
done
shift $((OPTIND - 1))
[ $# -eq 2 ] || die "$usage"
[ "$(id -u)" -ne 0 ] || die "PostgreSQL does not run as root; run this as the user who is to own the database"
[ -f "$1/facts" ] || die "$1 is not a branch; give a folder b<N>-<id> beside this script"
RESTORE_SCRIPT=$(cd "$(dirname "$0")" && pwd)/$(basename "$0")
RESTORE_BRANCH=$(cd "$1" && pwd)
RESTORE_ENDING=.zst
[ "$(fact format)" = 1 ] || die "the branch is of a later format than this script"
command -v zstd >/dev/null || die "install zstd"
pg_ctl --version 2>/dev/null | grep -q " $(fact major)[^0-9]" || die "put the programs of PostgreSQL $(fact major) first in PATH"
if [ -n "$time" ]; then
    time=$(printf '%s\n' "$time" | sed -E 's/^ +| +$//g; s/ ?(Z|UTC|GMT|\+00|\+00:?00)$//; s/T/ /')
    printf '%s\n' "$time" | grep -Eqx '[0-9]{4}(-[0-9]{2}){2} [0-9]{2}(:[0-9]{2}){2}(\.[0-9]{1,6})?' ||
        die "write the time in UTC, as '2026-12-18 14:02:11'"
fi
mkdir -p "$2"
[ -z "$(ls -A "$2")" ] || die "$2 is not empty"
data=$(cd "$2" && pwd)
chmod 700 "$data"
RESTORE_WORK=$(mktemp -d)
trap 'pg_ctl -D "$data" -m immediate stop >/dev/null 2>&1 || :; rm -rf "$RESTORE_WORK"' EXIT
trap 'exit 1' INT TERM HUP

if [ "$(fact encrypted)" = 1 ]; then
    RESTORE_ENDING=.zst.age
    command -v age >/dev/null || die "install age"
    [ -r "$key" ] || die "the branch is encrypted; give a recovery key's file with -k"
    folder=${RESTORE_BRANCH%/*}
    server=${folder%/*}
    keys=${server%/*/*}/keys/${server##*/}/${folder##*/}
    # An editor may have added a BOM, spaces or carriage returns.
    sed -n '/#/d; s/.*\(AGE-SECRET-KEY-1[0-9A-Z]*\).*/\1/p' "$key" >"$RESTORE_WORK/key"
    if [ -s "$RESTORE_WORK/key" ]; then key=$RESTORE_WORK/key; fi
    for wrapped in "$keys"/*.age; do age -d -i "$key" "$wrapped" 2>/dev/null || :; done >"$RESTORE_WORK/keys"
    [ -s "$RESTORE_WORK/keys" ] || die "that key opens nothing in $keys"
fi
export RESTORE_SCRIPT RESTORE_BRANCH RESTORE_ENDING RESTORE_WORK

# Times are compared as 20 digits.
digits() { printf '%s000000\n' "$1" | tr -cd 0-9 | cut -c 1-20; }
is_by_target() { [ -z "$time" ] || [ "$(printf '%s\n%s\n' "$(digits "$1")" "$(digits "$time")" | sort | head -n 1)" = "$(digits "$1")" ]; }
base=''
for candidate in "$RESTORE_BRANCH"/base/*"$RESTORE_ENDING"; do
    name=${candidate##*/}
    if [ -e "$candidate" ] && is_by_target "${name%%_*}"; then base=$candidate; fi
done
[ -n "$base" ] || die "no base backup had ended by then; the names in $RESTORE_BRANCH/base begin with their times"

# PostgreSQL stops only at a commit behind the target. If the archive is complete beyond it and has none, all is replayed.
newest_time() { ls "$RESTORE_BRANCH/index" "$RESTORE_BRANCH/log" 2>/dev/null | sed -nE "s/^$1.*_([0-9-]+T[^_Z]*Z).*/\1/p" | sort | tail -n 1; }
if [ -n "$time" ] && is_by_target "$(newest_time '[0-9A-F]{24}')" && ! is_by_target "$(newest_time quiet)"; then time=''; fi

echo "unpacking ${base##*/}"
unpack "$base" "$RESTORE_WORK/manifest" || die "the base backup is damaged; move it away to use an older one"
! grep -Eq '[ /]\.\.|^(directory|file [0-9]+|block .*) /|[^ A-Za-z0-9_./-]' "$RESTORE_WORK/manifest" || die "the base backup names foreign paths"
packs=$(grep -c '^pack ' "$RESTORE_WORK/manifest") count=0
while read -r kind first second third _ path; do
    case $kind in
    directory) mkdir "$data/$first" ;;
    pack)
        count=$((count + 1))
        echo "pack $count of $packs"
        unpack "$RESTORE_BRANCH/pack/$first$RESTORE_ENDING" "$RESTORE_WORK/pack" ||
            die "a pack is missing or damaged; move $base away to use an older base backup"
        ;;
    block)
        case $first$second$third in *[!0-9]*) die "the base backup is damaged" ;; esac
        dd if="$RESTORE_WORK/pack" of="$data/$path" bs=8192 skip=$((first / 8192)) seek=$((third / 8192)) \
            count=$(((second + 8191) / 8192)) conv=notrunc 2>/dev/null || die "cannot write $data/$path; is the disk full?"
        ;;
    esac
done <"$RESTORE_WORK/manifest"
sed -n 's/^file //p' "$RESTORE_WORK/manifest" | while read -r bytes path; do resize "$data/$path" "$bytes"; done

control() { pg_controldata -D "$data" | sed -n "s/^$1: *//p"; }
rm -f "$data/quorate.conf"
: >"$data/postgresql.auto.conf"
: >"$data/pg_ident.conf"
echo "local all all trust" >"$data/pg_hba.conf"
cat >"$data/postgresql.conf" <<END
# Only this user can connect, without a password. Change pg_hba.conf before you change these.
listen_addresses = ''
unix_socket_permissions = 0700
max_connections = $(control 'max_connections setting')
max_prepared_transactions = $(control 'max_prepared_xacts setting')
max_locks_per_transaction = $(control 'max_locks_per_xact setting')
END

# PostgreSQL finds the newest timeline by counting up from the backup's, and the archive need not have every number.
newest=1
for history in "$RESTORE_BRANCH"/log/*.history"$RESTORE_ENDING"; do
    name=${history##*/}
    if [ -e "$history" ]; then newest=$((0x${name%%.*})); fi
done
cp "$data/postgresql.conf" "$RESTORE_WORK/replay.conf"
cat >>"$RESTORE_WORK/replay.conf" <<END
hot_standby = off
restore_command = 'sh "\$RESTORE_SCRIPT" --log %f "%p"'
recovery_target_timeline = '$newest'
recovery_target_action = promote
END
[ -z "$time" ] || echo "recovery_target_time = '$time+00'" >>"$RESTORE_WORK/replay.conf"
: >"$data/recovery.signal"

log=$data/restore.log
echo "replaying the log; see $log"
postgres -D "$data" -c config_file="$RESTORE_WORK/replay.conf" -k "$RESTORE_WORK" >"$log" 2>&1 &
postmaster=$!
until grep -qs '^ready' "$data/postmaster.pid"; do
    if ! kill -0 "$postmaster" 2>/dev/null; then
        grep -E 'FATAL|PANIC|last completed' "$log" >&2 || :
        die "the target was not reached. If the archive holds no commit after it, restore without -t, into an empty directory"
    fi
    sleep 1
done
pg_ctl -D "$data" -m fast -t 86400 stop >/dev/null

# Without a time, PostgreSQL takes the first missing file for the end.
if [ -z "$time" ]; then
    for last in "$RESTORE_BRANCH"/log/*[0-9A-FZ]"$RESTORE_ENDING"; do :; done
    name=${last##*/}
    wanted=$((0x$(echo "$name" | cut -c 9-16) * 0x100000000 + 0x$(echo "$name" | cut -c 17-24) * $(fact segment)))
    case $name in *_*) wanted=$((wanted + 0x$(echo "$name" | cut -d _ -f 3))) ;; esac
    # Other names, and the forks of timelines, may show that it went further.
    history=$data/pg_wal/$(printf %08X "$(control "Latest checkpoint's TimeLineID")").history
    for further in $(ls "$RESTORE_BRANCH/index" "$RESTORE_BRANCH/base" 2>/dev/null | sed -nE 's/^(quiet|point|.*Z_.*)_([0-9A-F]{16})[_.].*/\2/p') \
        $(cut -f 2 "$history" | while IFS=/ read -r high low; do printf '%X%08X\n' "0x${high:-0}" "0x${low:-0}"; done); do
        if [ $((0x$further)) -gt "$wanted" ]; then wanted=$((0x$further)); fi
    done
    ended=$(tail -n 1 "$history" | cut -f 2)
    if [ $((0x${ended%/*} * 0x100000000 + 0x${ended#*/})) -lt "$wanted" ] || [ $((0x$(echo "$name" | cut -c 1-8))) -gt "$newest" ]; then
        die "the log has a gap behind $ended. $data holds the database as it was there, without the later commits"
    fi
fi
grep 'last completed transaction' "$log" | tail -n 1
echo "restored. Start it with: pg_ctl -D '$data' -o '-k /tmp' start; list its databases with: psql -h /tmp -U quorate -d template1 -l"
