"""The files of `fencegate init` in the chart, by the commands of the manual."""

import json
import re

import kubelet
import yaml
from cluster import api
from host import JOBS, LOGINS, Host, manual, secret_command
from release import CONFIG, certificates, listener, values
from setting import HOST, REPOSITORY, SCRATCH, test, until

JOB = """redis-cli -e -u "$REDIS_URL" SET report "$HOSTNAME"
curl -sSf --aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
    -H x-amz-content-sha256:UNSIGNED-PAYLOAD -X PUT -d "$HOSTNAME" "$AWS_ENDPOINT_URL_S3/reports/today"
"""


def put(host, namespace, url, token, options=""):
    """The status of a write with the job's keys. It goes to the Service, unless the URL has the host's address."""
    name = re.search("//([^/]*)", url)[1]
    if not name.startswith(HOST):
        options += f" --resolve {name}:{namespace.address()}"
    login = '--aws-sigv4 aws:amz:us-east-1:s3 -u "job:$AWS_SECRET_ACCESS_KEY" -H x-amz-content-sha256:UNSIGNED-PAYLOAD'
    write = f"-X PUT -d {token} -H Fencing-Token:{token} {url}"
    return int(host.run(f"curl -sS -o /dev/null -w '%{{http_code}}' {login} {options} {write}").stdout)


def redis_set(host, address, port, token):
    script = f"printf 'FENCE {token}\\nSET report {token}\\n' | redis-cli -h {address} -p {port}"
    return host.run(script).stdout


def run_job(host, namespace):
    """Runs the example's CronJob with both stores. Returns its pod."""
    cronjob, config_map, *rights = yaml.safe_load_all((REPOSITORY / "packaging/kubernetes/cronjob.yaml").read_text())
    (container,) = cronjob["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    service = f"fencegate.{namespace.name}.svc"
    job = yaml.safe_load(config_map["data"]["nightly.yaml"])
    job["via"] = {
        "AWS_ENDPOINT_URL_S3": f"http://{service}:{host.port('s3')}",
        "REDIS_URL": f"redis://{service}:{host.port('redis')}",
    }
    job["command"] = ["sh", "-ec", JOB]
    config_map["data"]["nightly.yaml"] = yaml.dump(job)
    container["image"] = "fencegate"
    container["env"] = [{"name": name, "value": value} for name, value in LOGINS.items()]
    namespace.kubectl("apply", "-f", "-", text=yaml.dump_all([cronjob, config_map, *rights]))
    namespace.kubectl("create", "job", "run", "--from=cronjob/nightly")
    return until("the job's end", lambda: [pod for pod in namespace.pods(None) if pod.ended])[0]


def assert_no_secret_in_the_open(host, namespace):
    secrets = [
        LOGINS["AWS_SECRET_ACCESS_KEY"],
        LOGINS["REDISCLI_AUTH"],
        (host.folder / "fence.admin-token").read_text(),
    ]
    shown = json.dumps(api("GET", f"{namespace.core}/configmaps")) + host.run("helm get all fencegate").stdout
    assert not [secret for secret in secrets if secret.strip() in shown]
    files = api("GET", f"{namespace.core}/secrets/fencegate-files")
    assert "fence.admin-token" not in files["data"] and "annotations" not in files["metadata"]


@test()
def init_s_gate_moves_into_the_chart_with_its_marks_and_takes_later_changes(namespace):
    install, export, start, clean_up, change = manual()
    with Host(namespace) as host:
        minio, redis = host.start_minio("reports", "bills"), host.start_redis()
        host.run(f"fencegate init --strict --name nightly --jobs {JOBS} {minio}/reports redis://{HOST}:{redis}")
        s3, lock = host.port("s3"), "-H Fencing-Lock:nightly"
        with host.gate():
            assert put(host, namespace, f"http://{HOST}:{s3}/reports/today", 34, lock) == 200
            assert redis_set(host, HOST, host.port("redis"), 34) == "OK\nOK\n"
            assert "replicas=0" in host.refusal(change.replace("upgrade", "install"))
            notes = host.run(install).stdout
            host.run(secret_command(notes))
        host.run(export)
        host.run(start)
        (gate,) = namespace.gates()
        host.run(clean_up)
        assert host.run("fencegate serve -c fence.yaml", check=False).returncode == 1

        named = re.search(rf"(\S+:{s3}) \(s3\)", notes)[1]
        for name in (named, f"fencegate:{s3}", f"fencegate.{namespace.name}.svc.cluster.local:{s3}"):
            assert put(host, namespace, f"http://{name}/reports/today", 33) == 412, name
        assert "FENCED" in redis_set(host, namespace.address(), host.port("redis"), 33)
        job = run_job(host, namespace)
        assert job.exits == [0, 0], job.log()
        assert put(host, namespace, f"http://{named}/reports/today", 34) == 412
        assert host.run("mc cat store/reports/today").stdout == job.name
        assert host.run(f"redis-cli -h {HOST} -p {redis} GET report").stdout.strip() == job.name
        assert_no_secret_in_the_open(host, namespace)

        # As in the lock-down, Redis gets a password that only the gate knows.
        host.run(f"redis-cli -h {HOST} -p {redis} CONFIG SET requirepass other; echo other > fence.redis-password")
        host.run(secret_command(host.run("helm get notes fencegate").stdout))
        until("the new secret", lambda: "the gate uses the new ones" in gate.log())
        assert redis_set(host, namespace.address(), host.port("redis"), 10**5) == "OK\nOK\n"

        host.run(f"fencegate init --add --name billing --jobs {JOBS} {minio}/bills")
        host.run(secret_command(host.refusal(change)))
        assert namespace.gates() == [gate]
        host.run(change)
        namespace.gates(after=[gate])
        bill = f"http://fencegate:{host.port('s3_2')}/bills/1"
        assert [put(host, namespace, bill, 2), put(host, namespace, bill, 1)] == [200, 412]
        assert put(host, namespace, f"http://{named}/reports/today", 34) == 412


@test()
def plain_init_with_tls_and_a_role_runs_in_the_chart(namespace):
    install, export, start, *_ = manual()
    with Host(namespace) as host:
        # The files of both folders have the same names.
        own, of_sts = (SCRATCH / "certificates" / namespace.name / name for name in ("gate", "sts"))
        certificates(own, f"IP:{HOST},DNS:fencegate")
        certificates(of_sts, f"IP:{HOST}")
        minio = host.start_minio("reports")
        sts, identities = host.start_sts(minio, of_sts)
        (token_file := host.servers / "identity/token").parent.mkdir()
        token_file.write_text("of-the-host")
        host.env["AWS_CA_BUNDLE"] = str(of_sts / "tls.crt")
        options = f"--tls-cert {own}/tls.crt --tls-key {own}/tls.key"
        options += f" --role arn:aws:iam::1:role/gate --role-token {token_file} --sts {sts}"
        host.run(f"fencegate init --jobs {JOBS} {options} {minio}/reports")
        place, trust = f"{host.port('s3')}/reports/today", f"--cacert {own}/ca.crt"
        with host.gate():
            assert put(host, namespace, f"https://{HOST}:{place}", 34, trust) == 200

        assert "extraVolumeMounts" in host.refusal(install)
        source = {"serviceAccountToken": {"path": "token", "audience": "sts.amazonaws.com"}}
        volumes = [{"name": "identity", "projected": {"sources": [source]}}]
        mounts = [{"name": "identity", "mountPath": str(token_file.parent)}]
        host.set_values({"extraVolumes": volumes, "extraVolumeMounts": mounts})
        assert "fencegate store identify" in host.refusal(install)
        marks_id = host.run("fencegate store identify -c fence.yaml").stdout.split()[-1]
        host.file.write_text(host.file.read_text().replace("kind: file", f"kind: file, id: {marks_id}"))

        host.run(secret_command(host.run(install).stdout))
        host.run(export)
        host.run(start)
        namespace.gates()
        assert [put(host, namespace, f"https://fencegate:{place}", token, trust) for token in (33, 35)] == [412, 200]
        assert host.run("mc cat store/reports/today").stdout == "35"
        assert identities[-1].startswith("ey"), "STS has not got the pod's own token"


@test()
def without_an_import_init_s_gate_does_not_start_and_after_a_loss_it_begins_anew(namespace):
    install, export, start, clean_up, change = manual()
    with Host(namespace) as host:
        host.run(f"fencegate init --strict --jobs {JOBS} redis://{HOST}:{host.start_redis()}")
        host.run(secret_command(host.run(install).stdout))

        def assert_no_start():
            earlier = namespace.pods()
            host.run(change)
            until("a refused start", lambda: any(1 in pod.exits for pod in namespace.pods() if pod not in earlier))
            host.run(f"{change.strip()} --set replicas=0")
            namespace.gates(0)

        def import_and_start():
            host.run(export)
            host.run(start)
            host.run(clean_up)
            (gate,) = namespace.gates()
            return gate

        assert_no_start()
        gate = import_and_start()
        assert redis_set(host, namespace.address(), host.port("redis"), 34) == "OK\nOK\n"

        host.run(f"{change.strip()} --set replicas=0")
        namespace.gates(0)
        (gate.volumes["marks"].folder / "marks").rename(gate.volumes["marks"].folder / "lost")
        assert_no_start()
        host.run("fencegate store create -c fence.yaml")
        assert "raises wait" in import_and_start().log()


@test()
def a_path_that_no_pod_has_is_refused_and_one_in_the_image_works(namespace):
    def with_login(path, **more):
        return values(listener(clients=[{"name": "job", "bearer": {"token_file": path}}]), **more)

    refusal = namespace.refusal("install", given=with_login("/srv/gate/fence.http-job-token"))
    said = namespace.pods("paths")[0].log()
    assert "/srv/gate/fence.http-job-token" in said and "configFile" in said, refusal + said
    assert not namespace.pods()

    (token := SCRATCH / f"{namespace.name}.token").write_text("in-the-image")
    kubelet.IMAGES["own"] = kubelet.IMAGES["fencegate"] | {"/app/token": token}
    namespace.helm("upgrade", given=with_login("/app/token", image={"repository": "own"}))
    (gate,) = namespace.gates()
    assert gate.execute("fencegate", "check", "-c", CONFIG).returncode == 0
