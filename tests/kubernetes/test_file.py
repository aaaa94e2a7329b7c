"""What the chart makes of a host's configuration file, without running a gate."""

import json
import re

import yaml
from release import etcd, listener, objects, render, values
from setting import CHART, call, test
from test_values import config_of

MARKS = {"kind": "file", "path": "/srv/fence.marks", "id": "marks-5f0c2a9e41d7b386"}
JOBS = {"cidr": ["10.1.0.0/16"]}


def on_host(*changes, **sections):
    """A file with a listener for each of `changes`. A key with `None` is left out."""
    listeners = [listener(bind="10.0.0.5:8080", allow=JOBS) | one for one in changes or [{}]]
    listeners = [{key: value for key, value in one.items() if value is not None} for one in listeners]
    admin = {"bind": "127.0.0.1:9902", "token_file": "/srv/fence.admin-token", "open_reads": True}
    return {"configFile": yaml.dump({"store": MARKS, "admin": admin, "listeners": listeners} | sections)}


def upstream(**keys):
    return {"upstream": {"url": "http://store:9000"} | keys}


def in_pod(given):
    return yaml.safe_load(config_of(objects(render(given))))


def notes(namespace, given):
    namespace.create()
    words = ["install", "fencegate", CHART, "-n", namespace.name, "-f", "-", "--dry-run=client"]
    return call("helm", *words, text=json.dumps(given)).stdout.split("\nNOTES:\n")[1]


@test(quick=True)
def a_host_s_file_gets_the_pod_s_addresses_and_paths_and_keeps_who_may_connect(namespace):
    keys = {"access_key_file": "/srv/fence.key", "secret_key_file": "/srv/a secret"}
    first = upstream(credentials={"s3": keys}, later_file="/a/ca.crt", tls={"ca_file": "/b/ca.crt"})
    first |= {"clients": [{"name": "job", "s3": keys}], "s3": {"domains": ["store"]}}
    second = {"name": "v6", "bind": "[fd00::5]:8081", "s3": {}, "tls": {"cert_file": "/secrets/own/tls.crt"}}
    given = on_host(first, second, log={"file": "/var/log/gate"})
    config = in_pod(given)
    first, second = config["listeners"]
    assert [(one["bind"], one["allow"]) for one in (first, second)] == [(":8080", JOBS), ("[::]:8081", JOBS)]
    assert config["admin"] == {"bind": "[::]:9901", "token_file": "/run/fencegate/token"}
    assert config["store"]["id"] == MARKS["id"] and not config["log"]
    assert first["s3"]["domains"][0] == "store" and first["s3"]["domains"][1:] == second["s3"]["domains"]
    assert "fencegate.default.svc" in second["s3"]["domains"]
    assert second["tls"]["cert_file"] == "/secrets/own/tls.crt"

    copied = {
        f"/secrets/fencegate-files/{key}": path for key, path in re.findall("='(.*)=(.*)'", notes(namespace, given))
    }
    assert len(copied) == 4
    for login in (first["clients"][0]["s3"], first["upstream"]["credentials"]["s3"]):
        assert {key: copied[path] for key, path in login.items()} == keys
    assert copied[first["upstream"]["later_file"]] == "/a/ca.crt"
    assert copied[first["upstream"]["tls"]["ca_file"]] == "/b/ca.crt"


@test()
def a_section_of_config_replaces_that_of_the_file_and_the_marks_keep_their_id(_):
    config = in_pod(on_host(shutdown_timeout="1h") | {"config": etcd("a") | {"shutdown_timeout": "5h"}})
    assert [config["shutdown_timeout"], config["store"]["id"], config["store"]["active"]] == ["5h", MARKS["id"], "all"]
    unchanged = in_pod(on_host(**etcd("a")) | {"config": {"store": {}, "listeners": []}})
    assert unchanged["store"]["endpoints"] and unchanged["listeners"][0]["name"] == "orders"


@test()
def the_notes_name_a_host_that_the_listener_takes(namespace):
    service = f"fencegate.{namespace.name}.svc"
    assert f"  {service}:8080 (orders)" in notes(namespace, values())
    assert f"  {service}:8080 (orders)" in notes(namespace, values(listener(s3={"domains": ["fencegate", service]})))
    assert "  fencegate:8080 (orders)" in notes(namespace, values(listener(s3={"domains": ["fencegate"]})))
    assert f"add {service} to s3.domains" in notes(namespace, values(listener(s3={})))
    assert "only from 10.1.0.0/16" in notes(namespace, on_host())


@test()
def a_wrong_file_is_refused_with_its_cure(_):
    def with_role(**role):
        return on_host(upstream(credentials={"s3": role}))

    def with_export(text):
        return on_host() | {"replicas": 0, "importMarks": {"export": text}}

    lock = {"name": "a", "lock": "a", "resource": "a"}
    for given, cure in [
        ({"configFile": "fence.yaml"}, "--set-file configFile"),
        ({"configFile": "a: [\n"}, "fencegate check"),
        ({"configFile": "drain_delay: 1s\n"}, "has no listeners"),
        (on_host({"upstream": None}), "fencegate check"),
        (on_host() | values(), "Remove config.listeners"),
        (on_host(store={"path": "/srv/fence.marks"}), "fencegate store identify"),
        (on_host(**etcd("a")) | {"config": etcd("b")}, "fencegate store identify"),
        (on_host({"allow": None}), "allow: { cidr"),
        (on_host({"bind": "127.0.0.1:8080", "allow": {"cidr": ["127.0.0.1/32", "::1"]}}), "--jobs"),
        (on_host(upstream(url="http://127.0.0.1:9000")), "the pod itself"),
        (on_host(upstream(url="postgres://a,LocalHost/app")), "the pod itself"),
        (on_host(upstream(url="unix:/run/store.sock")), "extraVolumeMounts"),
        (on_host(upstream(url="postgres://store?sslrootcert=/srv/ca.crt")), "extraVolumeMounts"),
        (on_host(locks=[lock | {"url": "redis://job@[::1]:6379/1"}]), "the pod itself"),
        (on_host(locks=[lock | {"url": "redis://:secret@redis"}]), "password_file"),
        (on_host(locks=[lock | {"lock": 7}]), "Put it in quotes"),
        (on_host(upstream(tls={"ca_file": "~/ca.crt"})), "whole path"),
        (on_host(upstream(tls={"ca_file": "/${FOLDER}/ca.crt"})), "whole path"),
        (on_host(upstream(tls={"ca_file": "/it's/ca.crt"})), "Move the file"),
        (with_role(web_identity={"token_file": "/srv/token"}), "extraVolumeMounts"),
        (with_role(credential_process=["keys", 7]), "Put it in quotes"),
        (with_export("marks.jsonl"), "--set-file importMarks.export"),
        (with_export('{"id": "marks-of-another-gate"}\n'), "Export the marks again"),
        (with_export(json.dumps(MARKS) + " " * 10**6), "too large"),
        (values(config={"store": MARKS}), "configFile"),
        (values(config={"admin": {"token_file": "/srv/fence.admin-token"}}), "configFile"),
        (values(config={"admin": {"open_reads": True}}), "configFile"),
    ]:
        done = render(given)
        assert done.returncode != 0 and cure in done.stderr, (str(given)[:1000], done.stderr)
