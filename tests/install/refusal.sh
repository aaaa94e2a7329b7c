# shellcheck shell=bash
# Lets an installed program refuse a stale write to nginx. Source this after packaging/program.sh, and call
# `stop_servers` at the exit.

servers=()
ports=$(realpath tests/harness/python/ports.py)

# show_refusal FOLDER PROGRAM [CLIENT...]: CLIENT gets a URL, a token and data, and prints the status of its PUT.
show_refusal() {
    local folder=$1 client=("${@:3}") store gate
    [ ${#client[@]} -gt 0 ] || client=(put_with_curl)
    read -r store gate < <(python3 "$ports" 2)
    store=127.0.0.1:$store
    gate=127.0.0.1:$gate
    mkdir -p "$folder/files"
    start_store "$folder" "$store"
    start_gate "$folder" "$2" "$gate" "$store"
    put 33 "from 33" 201
    put 34 "from 34" 204
    put 33 late 412
    echo "the gate is stopped, and started again"
    kill "${servers[1]}"
    wait "${servers[1]}" || fail "the gate has not stopped cleanly: $(cat "$folder/gate.log")"
    unset 'servers[1]'
    start_gate "$folder" "$2" "$gate" "$store"
    put 33 late 412
    expect "the store's data" "$(ask "http://$store/scratch/report")" "from 34"
    echo "the store has kept: from 34"
    stop_servers
}

# start_store FOLDER ADDRESS
start_store() {
    cat >"$1/nginx.conf" <<END
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server { listen $2; root files; dav_methods PUT; create_full_put_path on; }
}
END
    serve "$1/nginx.log" "$2" /usr/sbin/nginx -p "$1" -c nginx.conf -e stderr
}

# start_gate FOLDER PROGRAM ADDRESS STORE
start_gate() {
    cat >"$1/fence.yaml" <<END
store: { kind: file, path: "$1/marks" }
listeners:
  - name: files
    bind: "$3"
    upstream: { url: "http://$4", settle_after: 60s }
    rules:
      - name: folder
        match: { path: "/{folder}/{*rest}" }
        resource: "folder/{folder}"
        token: { header: Fencing-Token }
END
    serve "$1/gate.log" "$3" exec_program "$2" serve -c "$1/fence.yaml"
}

# serve LOG ADDRESS COMMAND...: starts a server, and waits until it answers.
serve() {
    "${@:3}" >"$1" 2>&1 &
    servers+=($!)
    ask -o /dev/null --no-show-error --retry 30 --retry-delay 1 --retry-connrefused "http://$2/" ||
        fail "no answer from ${*:3}: $(cat "$1")"
}

stop_servers() {
    if [ ${#servers[@]} -gt 0 ]; then
        kill "${servers[@]}" 2>/dev/null || true
        wait "${servers[@]}" || true
    fi
    servers=()
}

# put TOKEN DATA STATUS: with the gate and the client of `show_refusal`.
put() {
    local status
    status=$("${client[@]}" "http://$gate/scratch/report" "$1" "$2")
    echo "PUT '$2' with token $1: $status"
    expect "the status" "$status" "$3"
}

put_with_curl() {
    ask -o /dev/null -w '%{http_code}' -X PUT -H "Fencing-Token: $2" -d "$3" "$1"
}

ask() {
    curl -q --silent --show-error --noproxy '*' --max-time 30 "$@"
}

# expect WHAT FOUND WANTED
expect() {
    [ "$2" = "$3" ] || fail "$1: expected '$3', but found '$2'"
}

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}
