"""What the chart makes of values, without running a gate."""

import json
import re
import tomllib

import yaml
from cluster import api
from release import certificates, etcd, listener, objects, render, values
from setting import CHART, FENCEGATE, REPOSITORY, SCRATCH, call, test

CONNECTION = {"name": "all", "resource": "db", "token": {"preface": True}}
REDIS = {"name": "keys", "match": {"keys": "cart:{{{id}}}:*"}, "resource": "cart/{id}", "token": {"connection": True}}
TLS = {"cert_file": "/secrets/tls/tls.crt", "key_file": "/secrets/tls/tls.key"}
LOGIN = {"username": "gate", "password_file": "/secrets/etcd/password", "tls": {"ca_file": "/secrets/tls/ca.crt"}}
PEERS = [{"podSelector": {"matchLabels": {"app": "job"}}}]
EVERYTHING = values(
    listener(name="A_very.long-name-1", bind="[::]:80", tls=TLS, rule={"token": {"header": "T", "max_step": 10**12}}),
    listener(name="A_very.long-name-2", bind="*:8081", rule={"resource": "other"}),
    listener(name="admin", bind="0.0.0.0:6379", protocol="redis", upstream={"url": "tcp://redis:6379"}, rules=[REDIS]),
    listener(name="7000", bind=":7000", protocol="tcp", upstream={"url": "tcp://db:7000"}, rules=[CONNECTION]),
    config={"store": {"kind": "ETCD", "endpoints": ["https://etcd:2379"], **LOGIN}, "admin": {"tls": TLS}},
    image={"repository": "registry.example/fencegate", "tag": 20260102},
    service={"type": "LoadBalancer", "spec": {"externalTrafficPolicy": "Local"}},
    networkPolicy={"stores": PEERS, "gates": {"enabled": True, "clients": PEERS, "admin": PEERS}},
    monitoring={"dashboard": {"enabled": True}},
    env=[{"name": "A", "value": "b"}],
    extraVolumes=[{"name": "more", "emptyDir": {}}],
    extraVolumeMounts=[{"name": "more", "mountPath": "/more"}],
    imagePullSecrets=[{"name": "registry"}],
    tolerations=[{"operator": "Exists"}],
)


def one(found, *kinds):
    return next(thing for thing in found if thing["kind"] in kinds)


def pod_of(found):
    return one(found, "StatefulSet", "Deployment")["spec"]["template"]


def config_of(found):
    return next(thing["data"]["fencegate.yaml"] for thing in found if "fencegate.yaml" in thing.get("data", {}))


def assert_admitted(namespace, found):
    """The API server only warns of a workload whose pods it would refuse, so the pod itself is sent too."""
    pod = pod_of(found)
    account = {"metadata": {"name": pod["spec"]["serviceAccountName"]}}
    namespace.kubectl("create", "--dry-run=server", "--warnings-as-errors", "-f", "-", text=yaml.dump_all(found))
    api("POST", f"{namespace.core}/serviceaccounts", account, tolerate=(409,))
    pod["metadata"]["name"] = "gate"
    api("POST", f"{namespace.core}/pods?dryRun=All", pod, tolerate=())
    pod["spec"]["containers"][0]["securityContext"]["allowPrivilegeEscalation"] = True
    assert api("POST", f"{namespace.core}/pods?dryRun=All", pod, tolerate=(403,)) is None
    api("DELETE", f"{namespace.core}/serviceaccounts/{account['metadata']['name']}")


def assert_passes_check(namespace, found):
    folder = SCRATCH / "checks" / namespace.name
    if not folder.exists():
        folder.mkdir(parents=True)
        for name, text in (certificates(namespace.name) | {"token": "t" * 40, "password": "p"}).items():
            (folder / name).write_text(text)
    (folder / "gate.yaml").write_text(re.sub(r"/secrets/\w+|/run/fencegate", str(folder), config_of(found)))
    call(str(FENCEGATE), "check", "-c", folder / "gate.yaml")


@test(quick=True)
def the_chart_passes_lint_and_has_the_program_s_version(_):
    call("helm", "lint", "--strict", CHART, "-f", "-", text=json.dumps(EVERYTHING))
    version = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["package"]["version"]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == version, f"write {version} into {CHART}/Chart.yaml"
    for path in [*(REPOSITORY / "packaging/kubernetes").iterdir(), REPOSITORY / "docs/kubernetes.md"]:
        assert set(re.findall(r"fencegate:(\d+\.[\d.]+)", path.read_text())) == {version}, (
            f"write {version} into {path}"
        )


@test(quick=True)
def all_values_together_give_objects_and_a_configuration_that_are_accepted(namespace):
    found = objects(render(EVERYTHING, "1.release-with-a-name-of-the-greatest-length-for-helm", namespace.name))
    (container,) = pod_of(found)["spec"]["containers"]
    assert container["image"] == "registry.example/fencegate:20260102"
    ports = [80, 8081, 6379, 7000]
    assert [port["containerPort"] for port in container["ports"]] == [*ports, 9901]
    assert [port["port"] for port in one(found, "Service")["spec"]["ports"]] == ports
    listeners, admin = [thing for thing in found if thing["kind"] == "NetworkPolicy"][1]["spec"]["ingress"]
    assert [port["port"] for port in listeners["ports"] + admin["ports"]] == [*ports, 9901]
    assert "max_step: 1000000000000\n" in config_of(found) and "[::]:9901" in config_of(found)
    assert_passes_check(namespace, found)
    assert_admitted(namespace, found)


@test()
def the_defaults_and_the_manual_s_values_are_accepted(namespace):
    manual = (REPOSITORY / "docs/kubernetes.md").read_text()
    blocks = re.findall(r"```text\n(# \w+\.yaml\n.*?)```", manual, re.DOTALL)
    assert blocks
    listeners = yaml.safe_load(blocks[0])["config"]
    for given in [{}, *map(yaml.safe_load, blocks)]:
        given = given and given | {"config": listeners | given.get("config", {})}
        found = objects(render(given, namespace=namespace.name))
        assert_passes_check(namespace, found)
        assert_admitted(namespace, found)


@test()
def the_grace_period_outlasts_the_longest_stop(_):
    def grace(given):
        return pod_of(objects(render(given)))["spec"]["terminationGracePeriodSeconds"]

    def upstream(**keys):
        return {"url": "tcp://store:1", **keys}

    assert [grace({}), grace(values(config=etcd("a")))] == [1 + 75 + 5, 5 + 75 + 5]
    spellings = {"1m30s": 90, "1.5h": 5400, " 60 s": 60, "2min": 120, "PT1M30S": 90, "1500ms": 2, ".5 Hours": 1800}
    spellings |= {"2w 1d": 1296000, "3000000µs": 3}
    for text, seconds in spellings.items():
        assert grace(values(config={"shutdown_timeout": text, "drain_delay": "0s"})) == seconds + 5, text
    assert grace(values(listener(upstream=upstream(response_timeout="10s")))) == 31
    assert grace(values(listener(upstream=upstream(response_timeout="10s", settle_after="5m")))) == 321
    database = listener(name="db", bind=":1", protocol="Postgres", upstream=upstream(response_timeout="10s"))
    assert grace(values(listener(upstream=upstream(settle_after="1s")), database)) == 81
    assert grace(values(config={"shutdown_timeout": "${T}"}, terminationGracePeriodSeconds=200)) == 200


@test()
def the_readiness_probe_asks_for_the_chosen_form(_):
    def probe(keys, **more):
        found = objects(render(values(config=etcd("a") | {"admin": keys}, **more)))
        return pod_of(found)["spec"]["containers"][0]["readinessProbe"]

    assert probe({})["httpGet"]["path"] == "/readyz"
    with_certificates = {"tls": TLS | {"client_ca_file": "/secrets/tls/ca.crt"}}
    for form, path in {"ready": "/readyz", "store": "/readyz?store", "unfenced": "/readyz?unfenced"}.items():
        assert probe({}, readiness=form)["httpGet"]["path"] == path
        options = {"healthOptions": ["--ca-file", "/secrets/tls/ca.crt"]}
        assert f"--{form}" in probe(with_certificates, readiness=form, admin=options)["exec"]["command"]


@test()
def only_what_a_reload_can_t_take_changes_the_pod(_):
    plain = pod_of(objects(render(values())))
    for given in [values(listener(rule={"resource": "x"})), values(config={"log": {"level": "debug"}})]:
        assert pod_of(objects(render(given))) == plain
    for config in [{"log": {"format": "json"}}, {"admin": {"bind": "[::]:9901"}}]:
        assert pod_of(objects(render(values(config=config)))) != plain
    fixed = [values(listener(name="a", rule={"name": name}), config={"reload_on_change": "Off"}) for name in "ab"]
    assert pod_of(objects(render(fixed[0]))) != pod_of(objects(render(fixed[1])))


@test()
def the_chart_writes_no_version_and_one_in_the_values_changes_nothing_else(namespace):
    given = values(config=etcd("a"), readiness="unfenced")
    plain = objects(render(given))
    config = yaml.safe_load(config_of(plain))
    assert "version" not in config
    for version in (1, 2):
        found = objects(render(given | {"config": given["config"] | {"version": version}}))
        assert pod_of(found) == pod_of(plain)
        assert yaml.safe_load(config_of(found)) == config | {"version": version}
        assert_passes_check(namespace, found)


@test()
def wrong_values_are_refused_with_their_cure(_):
    store = etcd("a")["store"]
    lock = {"name": "a", "lock": "a", "resource": "a"}
    for given, cure in [
        ({"replicas": 2}, "Set config.store.kind to etcd"),
        ({"replica": 2}, "replica"),
        ({"readiness": "always"}, "unfenced"),
        (values(readiness="unfenced"), "needs the marks in etcd"),
        ({"image": {"repository": "r:5000/fencegate:1"}}, "image.tag"),
        ({"volume": {"accessMode": "ReadWriteMany"}}, "ReadWriteOnce"),
        ({"config": {"listener": []}}, "listener"),
        ({"networkPolicy": {"stores": [{"podSelector": {}}]}}, "podSelector"),
        ({"networkPolicy": {"gates": {"clients": PEERS}}}, "Set networkPolicy.gates.enabled"),
        ({"importMarks": {"claim": "a"}}, "replicas: 0"),
        ({"terminationGracePeriodSeconds": 30}, "a stop can take 76 s"),
        (values(config={"store": {"kind": "memory"}}), "must outlast a pod"),
        (values(config={"store": {"path": "/data"}}), "volume.existingClaim"),
        (values(config={"store": {"endpoints": store["endpoints"]}}), "Add `kind: etcd`"),
        (values(config={"store": store | {"active": "one"}}), "never ready"),
        (values(config={"store": store | {"prefix": "${P}"}}), "without variables"),
        (values(config={"store": store | {"password": 1234}}), "password_file"),
        (values(config={"locks": [lock | {"url": "redis://:secret@redis"}]}), "password_file"),
        (values(config={"log": {"file": "/var/log/a"}}), "kubectl logs"),
        (values(config={"admin": {"bind": "127.0.0.1:9901"}}), 'Write ":9901"'),
        (values(config={"admin": {"tls": TLS | {"client_ca_file": "/a"}}}), "admin.healthOptions"),
        (values(config={"drain_delay": 5}), "is not a duration"),
        (values(config={"drain_delay": "${D}"}), "set terminationGracePeriodSeconds"),
        (values(listener(bind="localhost:81")), 'Write ":81"'),
        (values(listener(bind="[::1]:81")), '"[::]:81"'),
        (values(listener(bind=":0")), "a fixed port"),
        (values(listener(bind=":9901")), "Choose another port"),
        (values(listener(rule={"token": {"max_step": 2**53 + 1}})), "Put it in quotes"),
        (values(listener(rule={"match": {"query": {"version": 1.10}}})), "Put it in quotes"),
    ]:
        done = render(given)
        assert done.returncode != 0 and cure in done.stderr, (given, done.stderr)


@test()
def monitoring_has_the_alerts_and_the_board_also_in_a_packaged_chart(namespace):
    call("helm", "package", CHART, "-d", SCRATCH / namespace.name)
    (package,) = (SCRATCH / namespace.name).iterdir()
    enabled = ",".join(f"monitoring.{part}.enabled=true" for part in ("podMonitor", "prometheusRule", "dashboard"))
    found = objects(call("helm", "template", "orders", package, "--set", enabled))
    originals = REPOSITORY / "packaging/monitoring"
    alerts = (originals / "alerts.yaml").read_text().replace("systemctl status fencegate", "kubectl describe pod")
    assert one(found, "PrometheusRule")["spec"] == yaml.safe_load(alerts)
    (board,) = (thing["data"]["fencegate.json"] for thing in found if "fencegate.json" in thing.get("data", {}))
    assert json.loads(board) == json.loads((originals / "grafana.json").read_text())
    (endpoint,) = one(found, "PodMonitor")["spec"]["podMetricsEndpoints"]
    assert endpoint["relabelings"][0]["replacement"].startswith("fencegate")
    assert endpoint["authorization"]["credentials"]["name"] == one(found, "Secret")["metadata"]["name"]


@test()
def the_alerts_link_to_the_operator_s_copy_of_the_manual(_):
    for url in ("https://git.test/main", "https://git.test/main/"):
        found = objects(render(values(monitoring={"prometheusRule": {"enabled": True, "manualUrl": url}})))
        (group,) = one(found, "PrometheusRule")["spec"]["groups"]
        links = {rule["annotations"]["runbook_url"].partition("#")[0] for rule in group["rules"]}
        assert links == {"https://git.test/main/docs/runbooks.md"}
    assert "manualUrl" in render(values(monitoring={"prometheusRule": {"manualUrl": 'https://git.test/"'}})).stderr
