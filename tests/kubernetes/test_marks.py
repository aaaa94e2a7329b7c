"""No step with Helm or kubectl starts a gate without its marks."""

from release import CONFIG, etcd, listener, render, values
from setting import test, until


def stop(namespace):
    namespace.helm("upgrade", "--reuse-values", "--set", "replicas=0")
    namespace.gates(0)


def move(namespace, given, earlier):
    """The steps of "Moving the marks" in docs/kubernetes.md."""
    stop(namespace)
    namespace.kubectl("delete", "configmap", "fencegate-marks")
    namespace.helm("upgrade", given=given | {"replicas": 0, "importMarks": earlier})
    namespace.helm("upgrade", given=given)


@test()
def the_marks_outlast_an_uninstall(namespace):
    namespace.helm("install", given=values())
    old = namespace.gates()
    assert namespace.put(34) == 204
    namespace.helm("uninstall")
    assert "the marks are in the volume" in namespace.refusal("install", given=values(config=etcd(namespace.name)))
    namespace.helm("install", given=values())
    namespace.gates(after=old)
    assert namespace.put(33) == 412


@test()
def the_marks_move_only_with_an_import_and_no_rollback_returns_to_old_ones(namespace):
    shared = values(config=etcd(namespace.name), replicas=1)
    namespace.helm("install", given=values())
    namespace.gates()
    assert namespace.put(34) == 204
    for other in (shared, values(volume={"existingClaim": "other"}), values(fullnameOverride="other")):
        assert "Moving the marks" in namespace.refusal("upgrade", given=other)

    move(namespace, shared, {"claim": "fencegate-marks"})
    namespace.gates()
    assert [namespace.put(33), namespace.put(40)] == [412, 204]
    elsewhere = {"store": shared["config"]["store"] | {"endpoints": ["http://other:2379"]}}
    assert "another etcd" in namespace.refusal("upgrade", given=values(config=elsewhere))

    move(namespace, values(), {"store": shared["config"]["store"]})
    namespace.gates()
    assert [namespace.put(39), namespace.put(50)] == [412, 204]

    # Revision 4 had its marks in etcd, where the mark is 40.
    earlier = namespace.pods()
    assert "immutable" in namespace.refusal("rollback", "4")
    until("a pod that can't start", lambda: any(pod.lacks == "the key etcd" for pod in namespace.pods()))
    assert not any(pod.began for pod in namespace.pods() if pod not in earlier)
    assert namespace.put(49) == 412
    namespace.helm("upgrade", given=values())
    namespace.gates()
    assert namespace.put(49) == 412


@test()
def with_helm_template_another_prefix_is_refused_and_not_used(namespace):
    namespace.secret("own", {"token": "the-operators-own-token"})

    def apply(prefix):
        given = values(config=etcd(prefix), replicas=1, admin={"existingSecret": "own"}, checkBeforeUpgrade=False)
        return namespace.kubectl("apply", "-f", "-", text=render(given, namespace=namespace.name).stdout, check=False)

    assert apply(namespace.name).returncode == 0
    old = namespace.gates()
    assert namespace.put(34) == 204
    assert "immutable" in apply(f"{namespace.name}-other").stderr
    namespace.gates(after=old)
    assert namespace.put(33) == 412


@test()
def resources_get_other_names_only_by_a_reload(namespace):
    given = {"config": etcd(namespace.name), "replicas": 2}
    namespace.helm("install", given=values(**given))
    old = namespace.gates(2)
    assert namespace.put(34) == 204
    namespace.kubectl("rollout", "status", "deployment/fencegate")
    renamed = values(listener(rule={"resource": "folder/{bucket}"}), **given)
    assert "Make two upgrades" in namespace.refusal("upgrade", "--set", "image.tag=2", given=renamed)

    namespace.helm("upgrade", given=renamed)
    until("the reloads", lambda: all("new names" in pod.log() for pod in old))
    assert namespace.put(33) == 412

    namespace.helm("upgrade", "--set", "image.tag=2", given=renamed)
    new = namespace.gates(2, after=old)
    assert [namespace.put(33), namespace.put(34)] == [412, 204]
    for pod in new:
        done = pod.execute("fencegate", "reload", "--forget-old-names", "-c", CONFIG)
        assert done.returncode == 0, done.stderr
    assert namespace.put(33) == 412

    namespace.refusal("rollback", "1")
    assert "one revision at a time" in namespace.pods("rollback")[0].log()
    assert not any(pod.is_deleted() for pod in new)
    namespace.helm("rollback", "2")
    namespace.gates(2, after=new)
    assert namespace.put(33) == 412


@test()
def marks_get_an_id_in_the_pod(namespace):
    namespace.helm("install", given=values())
    old = namespace.gates()
    assert namespace.put(34) == 204
    marks_id = old[0].execute("fencegate", "store", "identify", "-c", CONFIG).stdout.split()[-1]
    namespace.helm("upgrade", given=values(config={"store": {"id": marks_id}}))
    namespace.gates(after=old)
    assert namespace.put(33) == 412
