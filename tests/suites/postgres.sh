#!/usr/bin/env bash
# Runs PostgreSQL's regression tests directly on a server, and with a token through a rule that enforces tokens. It fails
# if a test has different results. `.ci/suites postgres` starts it.
#
#   postgres.sh FENCEGATE FOLDER        FOLDER has regress/ and headers/, and gets the logs
set -euo pipefail

gate=$1
work=$2
home=/usr/lib/postgresql/15
here=$(realpath "$(dirname "$0")")

main() {
    # The server reads and writes files of the tests, and its user may have no access to the repository.
    folder=$(mktemp -d)
    trap clean_up EXIT
    cd "$folder"
    prepare
    read -r server_port gate_port admin_port < <(python3 "$here/harness/ports.py" 3)
    start_server
    start_gate
    regress direct "$server_port"
    PGOPTIONS="-c fencegate.token=34" regress token "$gate_port"
    [[ $(query_with_token 33) == *stale-token* ]] || fail "the gate did not refuse a stale token"
    diff direct.results token.results || fail "the results differ"
}

prepare() {
    cp -r "$work/regress" .
    cp "$home"/lib/{autoinc,refint}.so regress
    cc -shared -fPIC -fwrapv -D_GNU_SOURCE -I "$work/headers/usr/include/postgresql/15/server" \
        -o regress/regress.so regress/regress.c
    [ "$EUID" -ne 0 ] || chown -R nobody .
}

start_server() {
    PYTHONPATH=$here python3 -B -c "
from contextlib import ExitStack
from pathlib import Path
from harness import Postgres
options = ['--fsync=off', '--max_prepared_transactions=2']
server = Postgres(Path('data').resolve(), 'postgres', $server_port, options, programs=Path('$home/bin'))
server.create('-E', 'UTF8', '--no-locale')
server.start(ExitStack(), Path('server.log'), 60)"
}

start_gate() {
    cat >fencegate.yaml <<END
store: { kind: file, path: $folder/marks }
admin: { bind: "127.0.0.1:$admin_port" }
drain_delay: 0s
listeners:
  - name: postgres
    bind: "127.0.0.1:$gate_port"
    protocol: postgres
    upstream: { url: "tcp://127.0.0.1:$server_port" }
    rules:
      - { name: all, resource: "pg/{database}", token: { startup_option: fencegate.token } }
END
    "$gate" serve -c fencegate.yaml >"$work/gate.log" 2>&1 &
    gate_pid=$!
    for _ in {1..100}; do
        [ "$(query_with_token 34)" != 1 ] || return 0
        sleep 0.1
    done
    fail "the gate did not start"
}

regress() {
    local way=$1 port=$2 status=0
    unprivileged "$home/lib/pgxs/src/test/regress/pg_regress" --bindir="$home/bin" --host=127.0.0.1 --port="$port" \
        --user=postgres --inputdir=regress --dlpath=regress --outputdir="$way" --schedule=regress/parallel_schedule \
        >"$work/$way.log" 2>&1 || status=$?
    # 1 means that some tests have failed.
    [ "$status" -le 1 ] || fail "pg_regress could not run the tests"
    touch "$way/regression.diffs"
    cp "$way/regression.diffs" "$work/$way.diffs"
    grep -oE '[^ ]+ +\.\.\. [a-zA-Z]+' "$work/$way.log" >"$way.results"
    echo "postgres, $way: $(grep -c ' ok$' "$way.results") of $(wc -l <"$way.results") tests passed"
}

query_with_token() {
    PGOPTIONS="-c fencegate.token=$1" "$home/bin/psql" -XAt -h 127.0.0.1 -p "$gate_port" -U postgres -c 'SELECT 1' 2>&1
}

# PostgreSQL refuses to run as root.
unprivileged() {
    if [ "$EUID" -eq 0 ]; then
        runuser -u nobody -- "$@"
    else
        "$@"
    fi
}

clean_up() {
    set +e
    [ -z "${gate_pid:-}" ] || { kill "$gate_pid" && wait "$gate_pid"; }
    unprivileged "$home/bin/pg_ctl" stop -s -D data -m immediate
    cp server.log "$work"
    rm -rf "$folder"
}

fail() {
    echo "suites: postgres: $*. The logs are in $work" >&2
    exit 1
}

main
