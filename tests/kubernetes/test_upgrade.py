"""The upgrade from the chart and the program of the last release, and the way back."""

import http.client
import json
from contextlib import closing

import kubelet
import yaml
from cluster import api
from release import etcd, values
from setting import OLD, PATIENCE, REPOSITORY, SCRATCH, call, test, until

COMMIT, VERSION = "1d40858f", "0.11.0"
kubelet.IMAGES[f"fencegate:{VERSION}"] = {"/usr/local/bin/fencegate": OLD}


@test()
def an_upgrade_from_the_last_release_and_its_rollback_keep_the_volume_s_marks(namespace):
    old = install_old(namespace, values())
    assert configuration(namespace)["version"] == 1 and response_timeouts(namespace, old) == {"60s"}
    new = upgrade(namespace, old, given=values())
    assert "version" not in configuration(namespace)
    roll_back(namespace, new)


@test()
def an_upgrade_from_the_last_release_with_reused_values_and_its_rollback_keep_the_marks_in_etcd(namespace):
    old = install_old(namespace, values(config=etcd(namespace.name), replicas=2), 2)
    assert configuration(namespace)["version"] == 1 and response_timeouts(namespace, old) == {"60s"}
    new = upgrade(namespace, old, "--reuse-values")
    assert "version" not in configuration(namespace)
    roll_back(namespace, new)


@test()
def an_upgrade_from_the_last_release_gives_values_with_version_1_the_present_behaviour(namespace):
    old = install_old(namespace, values(config={"version": 1}))
    assert response_timeouts(namespace, old) == {"60s"}
    upgrade(namespace, old, "--reuse-values")


@test()
def an_upgrade_from_the_last_release_takes_values_with_version_2(namespace):
    given = values(config=etcd(namespace.name) | {"version": 2}, replicas=1, readiness="unfenced")
    upgrade(namespace, install_old(namespace, given), given=given)


@test()
def an_upgrade_from_the_last_release_that_keeps_its_image_needs_a_version_and_changes_nothing_without_one(namespace):
    old = install_old(namespace, values(image={"tag": VERSION}))
    before = configuration(namespace)
    namespace.refusal("upgrade", "--reuse-values")
    assert "version" in namespace.pods("check")[0].log()
    assert configuration(namespace) == before and namespace.gates() == old
    namespace.helm("upgrade", "--reuse-values", "--set", "config.version=2")
    until("the reload", lambda: response_timeouts(namespace, old) == {"1h"})
    assert namespace.put(33) == 412


def install_old(namespace, given, count=1):
    namespace.helm("install", given=given, chart=old_chart(namespace))
    old = namespace.gates(count)
    assert {version_of(pod) for pod in old} == {VERSION}
    assert namespace.put(34) == 204
    return old


def upgrade(namespace, old, *options, given=None):
    def kept():
        return configuration(namespace) | {"version": None}, namespace.token()

    before = kept()
    namespace.helm("upgrade", *options, given=given)
    new = namespace.gates(len(old), after=old)
    assert [pod.exits for pod in old] == [[0]] * len(old)
    assert VERSION not in {version_of(pod) for pod in new}
    assert kept() == before
    assert response_timeouts(namespace, new) == {"1h"}
    assert [namespace.put(token) for token in (33, 34, 35)] == [412, 204, 204]
    return new


def roll_back(namespace, new):
    namespace.helm("rollback", "1")
    assert {version_of(pod) for pod in namespace.gates(len(new), after=new)} == {VERSION}
    assert [namespace.put(token) for token in (34, 35, 36)] == [412, 204, 204]


def response_timeouts(namespace, pods):
    """Those that the running gates use."""
    found = set()
    for pod in pods:
        with closing(http.client.HTTPConnection(pod.address, 9901, timeout=PATIENCE)) as admin:
            admin.request("GET", "/api/v1/config", headers={"Authorization": b"Bearer " + namespace.token()})
            found |= {one["upstream"]["response_timeout"] for one in json.load(admin.getresponse())["listeners"]}
    return found


def old_chart(namespace):
    folder = SCRATCH / f"{namespace.name}-old"
    folder.mkdir()
    call("git", "-c", "safe.directory=*", "-C", REPOSITORY, "archive", f"--output={folder}.tar", COMMIT, "packaging")
    call("tar", "--no-same-owner", "-xf", f"{folder}.tar", "-C", folder)
    return folder / "packaging/helm/fencegate"


def version_of(pod):
    return pod.execute("fencegate", "--version").stdout.split()[1]


def configuration(namespace):
    return yaml.safe_load(api("GET", f"{namespace.core}/configmaps/fencegate")["data"]["fencegate.yaml"])
