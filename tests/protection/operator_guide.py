"""Follows the operator's pages with real programs: monitoring, a new certificate, and the emergency with a dead gate."""

import json
import os
import re
import shlex
import shutil

from guide import ROOT, Guide
from hosts import GATE, JOB1, JOB2, NETWORK, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps, indented
from servers import ACCESS, PSQL, start_postgres
from setting import DATA, LOGS, PATIENCE

NEW_GATE = NETWORK.add("gate2")
BOTH = ["postgres", "redis"]
NEW_TOKEN = "openssl rand -hex 20 > admin.token"


def monitoring():
    """One Prometheus is on its gate's host. Another one scrapes a second gate from afar, with TLS."""
    guide = Guide("docs/monitoring.md")

    def in_sandbox(text):
        text = text.replace("/etc/fencegate/", "").replace("/usr/share/doc/fencegate", str(ROOT))
        return text.replace("-g prometheus", "-g root")

    sh(JOB1, f"cat > fence.yaml; {NEW_TOKEN}", configuration("admin: { token_file: admin.token }"))
    sh(JOB1, "cat > prometheus.yml", guide.text("# prometheus.yml"))
    sh(GATE, f"cat > fence.yaml; {NEW_TOKEN}; {self_signed('admin.crt', 'admin.key')}", configuration(in_sandbox(guide.text("admin:\n"))))
    sh(JOB2, "cat > prometheus.yml; cp ../gate/admin.token .; cp ../gate/admin.crt fencegate-ca.crt", guide.text("scheme: https"))
    gate = start(JOB1, "fencegate serve")
    start(GATE, "fencegate serve")
    for host in [JOB1, JOB2]:
        guide.run(host, "promtool", in_sandbox)
        guide.run(host, "sed -i")
        sh(host, "sed -i 's/scrape_interval: .*/scrape_interval: 200ms/' prometheus.yml")
        start(host, "prometheus --config.file prometheus.yml --storage.tsdb.path series --web.listen-address 127.0.0.1:9090")
    guide.assert_all_used()
    for host in [JOB1, JOB2]:
        until(host, query('up{job="fencegate"} == 1 and on (instance) fencegate_owner == 1'))
    sh(GATE, "fencegate health --ready -c fence.yaml --ca-file admin.crt --server-name gate")

    [group] = json.loads(sh(JOB1, "curl -fsS 127.0.0.1:9090/api/v1/rules"))["data"]["groups"]
    assert_runbooks(group["rules"])

    # A reload keeps the old admin token, and a restart takes the new one.
    assert "token" not in sh(JOB1, "fencegate reload 2>&1")
    assert "still takes only the old one" in sh(JOB1, f"{NEW_TOKEN}; fencegate reload 2>&1")
    sh(JOB1, "fencegate fences list --token-file fencegate.token; ! fencegate fences list --token-file admin.token")
    stop(gate)
    start(JOB1, "fencegate serve")
    until(JOB1, "curl -sS 127.0.0.1:9090/api/v1/targets | grep '401 Unauthorized'")
    guide.run(JOB1, "promtool", in_sandbox)
    until(JOB1, query("up == 1"))


def assert_runbooks(alerts):
    """Each alert links to a section that names it, and the table of alerts has the same link."""
    table = (ROOT / "docs/monitoring.md").read_text()
    parts = re.split(r"(?m)^#+ (.*)\n", (ROOT / "docs/runbooks.md").read_text())
    sections = {re.sub(r"[^\w-]", "", title.lower().replace(" ", "-")): text for title, text in zip(parts[1::2], parts[2::2], strict=True)}
    assert len(alerts) == table.count("| [`Fencegate")
    for alert in alerts:
        name, link = alert["name"], alert["annotations"]["runbook_url"]
        page, anchor = link.split("#")
        assert page == "https://git.example.org/fencegate/blob/main/docs/runbooks.md", link
        assert f"`{name}`" in sections[anchor], link
        assert f"| [`{name}`](runbooks.md#{anchor}) | {alert['labels']['severity']} |" in table, name


def certificate():
    """The listener and the admin address share their files. The store gets another authority."""
    guide = Guide("docs/operating.md")
    pairs = [("chain.pem", "key.pem"), ("new-chain.pem", "new-key.pem"), ("store-ca.pem", "store.key"), ("new-ca.pem", "new-store.key")]
    sh(GATE, "mkdir -p files/reports; " + "; ".join(self_signed(*pair) for pair in pairs))
    serve = "rclone serve webdav files --addr :9000 --cert {} --key {}".format
    store = start(GATE, serve("store-ca.pem", "store.key"))
    tls = "tls: { cert_file: chain.pem, key_file: key.pem }"
    sh(GATE, "cat > fence.yaml", configuration(f"admin: {{ {tls} }}", tls, "url: 'https://gate:9000', tls: { ca_file: store-ca.pem }"))
    start(GATE, "fencegate serve")
    curl = "curl -fsS --resolve gate:8443:127.0.0.1 --resolve gate:9901:127.0.0.1 --cacert chain.pem"
    write = f"{curl} -X PUT -d sums -H 'Fencing-Token: 1' https://gate:8443/reports/today"
    metric = f"{curl} https://gate:9901/metrics | grep -E '^fencegate_tls_last_reload_successful.*clients.* {{}}$'".format
    until(GATE, write)

    sh(GATE, "cp new-key.pem key.pem")
    until(GATE, metric(0))
    sh(GATE, write)

    serial = sh(GATE, "openssl x509 -noout -serial -in new-chain.pem").strip()
    guide.run(GATE, "s_client", lambda command: f"{command} | grep {serial}" if "s_client" in command else command)
    until(GATE, f"{metric(1)} && {write}")
    assert "the certificates have changed: new connections use them" in (LOGS / "all").read_text()

    sh(GATE, "cat new-ca.pem >> store-ca.pem")
    until(GATE, f"grep 'certificates have changed: new.*backend' {LOGS}/all")
    stop(store)
    start(GATE, serve("new-ca.pem", "new-store.key"))
    until(GATE, write)


def dead_gate():
    """A job writes to PostgreSQL and to Redis. Its gate's host is lost, and then the next one."""
    start_postgres("app")
    sh(STORE, f"{PSQL} app", f"CREATE USER job PASSWORD '{PASSWORD}'; ALTER DATABASE app OWNER TO job; CREATE TABLE runs (n int); GRANT ALL ON runs TO job")
    sh(STORE, "cat > redis.conf", f"requirepass {PASSWORD}\n")
    redis = start(STORE, "redis-server redis.conf")
    until(STORE, "redis-cli PING")
    os.environ.update(PGPASSWORD=PASSWORD, REDISCLI_AUTH=PASSWORD)
    steps = Steps.begin("fencegate init --strict --name nightly --jobs job1 postgres://job@store/app redis://store", "")
    apply(steps.lock_down)
    assert writes(STORE) == []
    assert writes(GATE, 5) == BOTH
    Guide("docs/operating.md").run(GATE, "tar -czf")

    # The second way. The files get their old path, which the sandbox shares with the new host.
    guide = Guide("docs/runbooks.md")
    steps.gate.kill()
    steps.gate.wait(PATIENCE)
    sh(GATE, "rm -r fence.* && tar -xf gate-backup.tar.gz && ! test -e fence.marks")
    (DATA / NEW_GATE.name).rmdir()
    (DATA / NEW_GATE.name).symlink_to(GATE.name)
    file = DATA / "gate/fence.yaml"
    config = file.read_text().replace(GATE.address, NEW_GATE.address)
    file.write_text(config.replace("upstream: { ", "upstream: { settle_after: 1s, "))
    assert attempt(NEW_GATE, "fencegate serve").returncode == 1
    guide.run(NEW_GATE, "store create")
    ACCESS.write_text(ACCESS.read_text().replace(GATE.address, NEW_GATE.address))
    sh(STORE, f"{PSQL} app", "SELECT pg_reload_conf()")
    gate = start(NEW_GATE, "fencegate serve")
    until(NEW_GATE, "fencegate health --ready")
    assert writes(NEW_GATE, 7) == BOTH and writes(NEW_GATE, 6) == [] and writes(STORE) == []

    # The third way, and the way back from it.
    gate.kill()
    gate.wait(PATIENCE)
    apply(indented(guide.run(NEW_GATE, "--undo")))
    assert writes(STORE) == BOTH

    start(NEW_GATE, "fencegate serve")
    until(NEW_GATE, "fencegate health --ready")
    apply(indented(sh(NEW_GATE, "fencegate lock-down")))
    assert writes(NEW_GATE, 8) == BOTH and writes(STORE) == []

    # Without the gate's files, nobody can log in to Redis.
    shutil.rmtree(DATA / "gate")
    apply([])
    stop(redis)
    sh(STORE, rf"sed -i -E '/^user default/s/#\w+/>{PASSWORD}/' redis.conf")
    start(STORE, "redis-server redis.conf")
    until(STORE, "redis-cli -e PING")
    assert writes(STORE) == BOTH


def apply(lines):
    """Applies the steps of a lock-down or of its way back. Only the lock-down's lines of pg_hba.conf have quotes."""
    access = [line for line in lines if line.startswith("host")]
    scripts = [line for line in lines if "--run" in line]
    ACCESS.write_text("\n".join(access + [line for line in ACCESS.read_text().splitlines() if '"' not in line]) + "\n")
    sql = [line for line in lines if line not in access + scripts]
    sh(STORE, f"{PSQL} app", "\n".join([*sql, "SELECT pg_reload_conf()"]))
    sh(STORE, "\n".join(scripts))


def writes(host, token=None):
    """The stores that take the job's write at this host: directly, or through a gate with this token."""
    stores = {
        "postgres": (f"postgres://job@{host.name}:{5433 if token else 5432}/app", "psql $URL -c 'INSERT INTO runs VALUES (1)'"),
        "redis": (f"redis://{host.name}:{6380 if token else 6379}", "redis-cli -e -u $URL INCR runs"),
    }

    def command(url, script):
        hold = f"fencegate hold --lock 'exec:echo {token}' --lock-name nightly --via URL={url} -- sh -c {shlex.quote(script)}"
        return hold if token else f"URL={url}; {script}"

    return [name for name, job in stores.items() if attempt(JOB1, command(*job)).returncode == 0]


def configuration(admin, tls="", upstream="url: 'http://127.0.0.1:9000'"):
    rule = "{ name: all, match: { path: '/{*rest}' }, resource: files, token: { header: Fencing-Token } }"
    listener = f"{{ name: files, bind: '127.0.0.1:8443', upstream: {{ {upstream} }}, rules: [{rule}], {tls} }}"
    return f"listeners: [{listener}]\n{admin}\n"


def query(expression):
    """A command that succeeds if the expression has a result at this host's Prometheus."""
    return f"promtool query instant http://127.0.0.1:9090 '{expression}' | grep '=>'"


def self_signed(chain, key):
    options = "-x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=gate -addext subjectAltName=DNS:gate"
    return f"openssl req {options} -out {chain} -keyout {key}"


def stop(process):
    process.terminate()
    process.wait(PATIENCE)


if __name__ == "__main__":
    main(monitoring, certificate, dead_gate)
