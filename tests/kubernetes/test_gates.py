"""Installs and updates under the real controllers."""

import itertools

from cluster import NODES, api, daemon
from release import CONFIG, certificates, etcd, listener, values
from setting import HOST, SCRATCH, call, test, until
from traffic import STORE, WRITES


def restarted(given):
    return given | {"podAnnotations": {"example.com/run": "2"}}


def assert_one_after_the_other(pods):
    for earlier, later in itertools.pairwise(pod for pod in pods if pod.began):
        assert earlier.ended < later.began, "two pods have had the volume at once"


@test()
def several_gates_roll_without_a_failed_write(namespace):
    given = values(config=etcd(namespace.name))
    namespace.helm("install", given=given)
    old = namespace.gates(3)
    with namespace.writer(34) as writer:
        namespace.helm("upgrade", given=restarted(given))
        new = namespace.gates(3, after=old)
        namespace.kubectl("rollout", "status", "deployment/fencegate")
    assert not writer.failures(), writer.failures()
    assert set(writer.stale) == {412}, set(writer.stale)
    assert {body for body, _ in WRITES[namespace.path]} == {"34"}
    assert [pod.exits for pod in old] == [[0]] * 3
    assert len({pod.spec["nodeName"] for pod in new}) == 3
    assert namespace.put(35) == 204
    return f"{len(writer.present)} writes, {len(writer.stale)} stale ones refused"


@test(quick=True)
def one_gate_starts_without_values_and_keeps_its_marks_over_an_update(namespace):
    assert "has no rules yet" in namespace.helm("install").stdout
    first, token = namespace.gates(), namespace.token()
    assert namespace.put(1) == 403
    namespace.helm("upgrade", given=values())
    old = namespace.gates(after=first)
    with namespace.writer(34) as writer:
        namespace.helm("upgrade", given=restarted(values()))
        (new,) = namespace.gates(after=old)
        until("writes to succeed again", writer.has_recovered)
    assert {body for body, _ in WRITES[namespace.path]} == {"34"}
    assert [namespace.put(33), namespace.put(35), old[0].exits, namespace.token()] == [412, 204, [0], token]
    assert f"bucket/{namespace.name}" in new.execute("fencegate", "fences", "list", "-c", CONFIG).stdout
    assert not any(name.startswith("kube-api-access") for name in new.volumes)
    assert_one_after_the_other(namespace.pods())
    return f"the pause took {writer.pause():.1f} s"


@test()
def changed_rules_are_reloaded_and_a_changed_log_format_restarts(namespace):
    namespace.helm("install", given=values())
    (gate,) = namespace.gates()
    assert namespace.put("x") == 400
    namespace.helm("upgrade", given=values(listener(rule={"mode": "observe"})))
    until("the reload", lambda: namespace.put("x") == 204)
    assert namespace.pods() == [gate] and gate.exits == []
    namespace.helm("upgrade", given=values(listener(rule={"mode": "observe"}), config={"log": {"format": "json"}}))
    assert namespace.gates(after=[gate])[0].log().startswith("{")


@test()
def a_wrong_configuration_changes_nothing_and_a_broken_pod_is_rolled_back(namespace):
    namespace.helm("install", given=values())
    old = namespace.gates()
    assert namespace.put(34) == 204
    wrong = restarted(values(listener(rule={"mode": "enforse"})))
    namespace.refusal("upgrade", given=wrong)
    assert "enforse" in namespace.pods("check")[0].log()
    assert "enforse" not in api("GET", f"{namespace.core}/configmaps/fencegate")["data"]["fencegate.yaml"]
    assert "Give your values again" in namespace.refusal("upgrade", "--set", "image.tag=2")
    assert namespace.gates() == old

    namespace.helm("upgrade", given=wrong | {"checkBeforeUpgrade": False})
    until("a pod that can't start", lambda: 2 in namespace.pods()[-1].exits)
    broken = namespace.pods()
    namespace.helm("rollback", "1")
    namespace.gates(after=broken)
    assert namespace.put(33) == 412


@test()
def a_drain_may_take_the_only_gate(namespace):
    namespace.helm("install", given=values())
    old = namespace.gates()
    assert namespace.put(34) == 204
    until("the eviction", lambda: namespace.evict(old[0]) == 201)
    namespace.gates(after=old)
    assert namespace.put(33) == 412
    assert_one_after_the_other(namespace.pods())


@test()
def a_drain_takes_one_of_several_gates_at_a_time(namespace):
    # A replacement finds no node, so the budget stays used up.
    label = f"example.com/{namespace.name}"
    for node in NODES:
        api("PATCH", f"/api/v1/nodes/{node}", {"metadata": {"labels": {label: "open"}}})
    namespace.helm("install", given=values(config=etcd(namespace.name), nodeSelector={label: "open"}))
    first, second, _ = namespace.gates(3)
    for node in NODES:
        api("PATCH", f"/api/v1/nodes/{node}", {"metadata": {"labels": {label: "closed"}}})
    with namespace.writer(34) as writer:
        until("the eviction", lambda: namespace.evict(first) == 201)
        assert namespace.evict(second) == 429
        namespace.gates(2, after=[first])
        assert namespace.evict(second) == 429
    assert not writer.failures(), writer.failures()


@test()
def secrets_tls_and_a_low_port_work_as_the_pod_s_user(namespace):
    namespace.secret("tls", certificates(namespace.name))
    namespace.secret("store.login", {"token": "for-the-store"})
    namespace.secret("own", {"key": "the-operators-own-token\n"})
    tls = {"cert_file": "/secrets/tls/tls.crt", "key_file": "/secrets/tls/tls.key"}
    login = {"bearer": {"token_file": "/secrets/store.login/token"}, "allow": {"cidr": ["192.0.2.0/24"]}}
    one = listener(bind=":80", upstream={"url": STORE, "credentials": login})
    admin = {"existingSecret": "own", "secretKey": "key"}
    namespace.helm("install", given=values(one, config={"admin": {"tls": tls}}, admin=admin))
    (old,) = namespace.gates()
    assert namespace.put(34, port=80) == 204
    assert WRITES[namespace.path][0][1]["Authorization"] == "Bearer for-the-store"
    trust = ["--ca-file", "/secrets/tls/ca.crt", "--server-name", "gate"]
    assert "34" in old.execute("fencegate", "fences", "list", "-c", CONFIG, *trust).stdout

    api("PATCH", f"{namespace.core}/secrets/store.login", {"stringData": {"token": "changed"}})
    until("the new secret", lambda: "the gate uses the new ones" in old.log())

    admin["healthOptions"] = [*trust, "--cert-file", tls["cert_file"], "--key-file", tls["key_file"]]
    tls["client_ca_file"] = "/secrets/tls/ca.crt"
    namespace.helm("upgrade", given=values(one, config={"admin": {"tls": tls}}, admin=admin))
    namespace.gates(after=[old])
    assert namespace.put(33, port=80) == 412


@test()
def a_gate_logs_in_to_etcd_over_tls_with_a_secret(namespace):
    namespace.secret("etcd", {"ca.crt": certificates(namespace.name)["ca.crt"], "password": "for-the-gate"})
    files, url, plain = SCRATCH / "certificates" / namespace.name, f"https://{HOST}:2479", "http://127.0.0.1:2481"
    options = f"--data-dir=second-etcd --bcrypt-cost=4 --listen-client-urls={url},{plain} --advertise-client-urls={url}"
    options += f" --listen-peer-urls=http://127.0.0.1:2480 --cert-file={files}/tls.crt --key-file={files}/tls.key"
    daemon("etcd", options)
    etcdctl = ["etcdctl", f"--endpoints={plain}", "--command-timeout=60s"]
    until("the second etcd", lambda: call(*etcdctl, "endpoint", "health", check=False).returncode == 0)
    for words in ("user add root:for-the-gate", "user grant-role root root", "auth enable"):
        call(*etcdctl, *words.split())
    login = {"username": "root", "password_file": "/secrets/etcd/password"}
    tls = {"ca_file": "/secrets/etcd/ca.crt", "server_name": "gate"}
    store = {"kind": "etcd", "endpoints": [url], "tls": tls, **login}
    namespace.helm("install", given=values(config={"store": store}, replicas=1))
    namespace.gates()
    assert [namespace.put(34), namespace.put(33)] == [204, 412]


@test()
def without_drain_delay_the_service_s_lag_fails_writes(namespace):
    """So the test of the rolling update can fail."""
    given = values(config=etcd(namespace.name) | {"drain_delay": "0s"}, replicas=1)
    namespace.helm("install", given=given)
    old = namespace.gates()
    with namespace.writer(34) as writer:
        namespace.helm("upgrade", given=restarted(given))
        namespace.gates(after=old)
    assert writer.failures()


@test()
def a_wrong_first_install_is_repaired_by_one_upgrade(namespace):
    namespace.helm("install", given=values(listener(rule={"resource": "{none}"}), image={"repository": "none"}))
    broken = until("a pod without its image", lambda: [pod for pod in namespace.pods() if pod.lacks])
    assert "renameWhileDown" in namespace.refusal("upgrade", given=values())
    namespace.helm("upgrade", given=values(renameWhileDown=True))
    namespace.gates(after=broken)
    assert namespace.put(34) == 204
