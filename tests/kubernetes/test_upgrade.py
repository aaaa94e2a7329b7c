"""The upgrade from the chart and the program of the last release, with the same values."""

import kubelet
import yaml
from cluster import api
from release import etcd, values
from setting import OLD, REPOSITORY, SCRATCH, call, test

COMMIT, VERSION = "b82e2c9b", "0.10.0"
kubelet.IMAGES[f"fencegate:{VERSION}"] = {"/usr/local/bin/fencegate": OLD}


@test()
def an_upgrade_from_the_last_release_keeps_the_volume_s_marks_and_the_version(namespace):
    assert_upgrade_keeps_all(namespace, values(), 1)


@test()
def an_upgrade_from_the_last_release_keeps_the_marks_in_etcd_and_the_version(namespace):
    assert_upgrade_keeps_all(namespace, values(config=etcd(namespace.name), replicas=2), 2, "--reuse-values")


def assert_upgrade_keeps_all(namespace, given, count, *options):
    namespace.helm("install", given=given, chart=old_chart(namespace))
    old = namespace.gates(count)
    assert {version_of(pod) for pod in old} == {VERSION}
    assert namespace.put(34) == 204
    before = configuration(namespace), namespace.token()
    assert before[0]["version"] == 1

    notes = namespace.helm("upgrade", *options, given=given).stdout
    assert VERSION not in {version_of(pod) for pod in namespace.gates(count, after=old)}
    assert (configuration(namespace), namespace.token()) == before
    assert "Set config.version to 2" in notes
    assert [namespace.put(token) for token in (33, 34, 35)] == [412, 204, 204]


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
