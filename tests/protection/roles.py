"""A gate with roles, and a job with a role, at MinIO's own STS."""

import re

import sts
from hosts import GATE, JOB1, STORE, main, sh, start, until
from setting import DATA, PATIENCE

HERE = DATA / "gate"
LOCK = "--lock 'exec:echo 5' --lock-name nightly"
LOGIN = "clients: [{ name: job, s3: { access_key_file: id, secret_key_file: secret } }]"
AS_CLIENT = "export AWS_ACCESS_KEY_ID=made-up AWS_SECRET_ACCESS_KEY=made-up-for-the-job AWS_EC2_METADATA_DISABLED=true\n"
# It repeats no request, so a single refusal ends it.
WRITER = """
import os, time, boto3, botocore.config
once = botocore.config.Config(retries={"total_max_attempts": 1})
clients = [boto3.client("s3", "us-east-1", endpoint_url=os.environ[name], config=once) for name in "AB"]
while not os.path.exists("enough"):
    for client in clients:
        client.put_object(Bucket="lake", Key="job/rows", Body=b"rows")
    open("written", "a").write(".")
    time.sleep(0.05)
"""
# STS with TLS. Below /moved it redirects to an address that would give keys.
FRONT = """
import http.server, ssl, urllib.request
class Front(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        form = self.rfile.read(int(self.headers["content-length"]))
        answer = urllib.request.urlopen("http://store:9000", form).read()
        self.send_response(307 if self.path == "/moved" else 200)
        self.send_header("location", "http://store:9000")
        self.send_header("content-length", len(answer))
        self.end_headers()
        self.wfile.write(answer)
server, tls = http.server.ThreadingHTTPServer(("", 9443), Front), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("sts.crt", "sts.key")
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
"""
MOODY = """echo "$1" >&2
if [ -e hang ]; then sleep 600 & echo $! >> hung; wait; fi
exec {command}
"""
CA = DATA / "store/sts.crt"


def gate_with_roles():
    roles = sts.start_minio_with_roles("lake", names=["gate", "other"], seconds=8)
    start_front()
    (HERE / "moody").write_text(MOODY.format(command=roles["gate"].command))
    sources = {
        "web": identity(roles["gate"], f"https://store:9443, ca_file: {CA}"),
        "process": f"credential_process: [{roles['gate'].command}]",
        "revoked": identity(roles["other"], sts.URL),
        "hanging": "credential_process: [sh, moody, hidden-argument]",
    }
    roles["other"].revoke()
    gate = start_gate(sources)
    until(GATE, "fencegate health --ready 2>&1 | grep '503 .*listener revoked has no valid keys'")
    roles["other"].revoke(False)
    until(GATE, "fencegate health --ready")
    assert [put(port, "first", 1)[0] for port in range(8080, 8084)] == ["200"] * 4

    first = roles["gate"].keys()
    roles["other"].revoke()
    (HERE / "hang").touch()
    (DATA / "job1/writer.py").write_text(WRITER)
    hold = f"fencegate hold {LOCK} --via A=http://gate:8080 --via B=http://gate:8081 -- python3 writer.py"
    (DATA / "job1/job").write_text(f"{AS_CLIENT}exec {hold}")
    writer = start(JOB1, "sh job")
    until(JOB1, "test -e written")
    sh(GATE, "fencegate reload")
    assert_changed_source_is_tried_first(sources, roles["gate"])
    until(GATE, f"{signed(first['AccessKeyId'], first['SecretAccessKey'], first['SessionToken'])} {sts.URL}/lake | grep 403$")
    assert_refused_without_a_raise(roles["other"])

    roles["other"].revoke(False)
    (HERE / "hang").unlink()
    # A reload shortens the pause after the failures. At the start, the gate has recovered without one.
    sh(GATE, "fencegate reload")
    until(GATE, f"{signed()} -X PUT -d rows -H 'Fencing-Token: 1' http://gate:8082/lake/first/a | grep 200$")
    assert successful("revoked") == successful("web") == "1"
    (DATA / "job1/enough").touch()
    assert writer.wait(PATIENCE) == 0, sh(GATE, "cat log; false")
    assert sh(GATE, "mc cat store/lake/job/rows") == "rows"
    shown = sh(GATE, "curl -f http://127.0.0.1:9901/api/v1/config; cat log")
    assert '"(redacted)"' in shown and "hidden-argument" not in shown and "eyJ" not in shown, shown
    gate.terminate()
    assert gate.wait(PATIENCE) == 0
    until(GATE, "! grep -s '^State:.S' $(sed 's|.*|/proc/&/status|' hung) | grep .")


def assert_changed_source_is_tried_first(sources, role):
    for url, words in [(f"https://store:9443/moved, ca_file: {CA}", "307"), ("https://store:9443", "certificate")]:
        configure(sources | {"web": identity(role, url)})
        assert words in sh(GATE, "! fencegate reload 2>&1")
    configure(sources | {"process": f"credential_process: [sh, -e, {role.command}]"})
    sh(GATE, "fencegate reload")


def assert_refused_without_a_raise(role):
    until(GATE, f"{signed()} http://gate:8082/lake/first/a | grep 503$")
    status, text = put(8082, "first", 9)
    assert status == "503" and f"{role.arn} at {sts.URL} gives no keys for S3: STS answers 400" in text, text
    assert successful("revoked") == "0"
    sh(GATE, "fencegate health --ready && ! fencegate health --upstreams")
    until(GATE, "grep 'credential_process sh gives no keys for S3: it has not finished within' log")
    until(GATE, "! grep -s '^State:.S' /proc/$(head -1 hung)/status")


def job_with_a_role():
    start(STORE, "redis-server --protected-mode no --appendonly yes --appendfsync always")
    role = sts.start_minio_with_roles("lake", names=["job"])["job"]
    start_front()
    start_gate({"plain": None, "checking": f"credential_process: [{role.command}]"})
    until(GATE, "fencegate health --ready")
    (DATA / "job1/config").write_text(
        f"[profile process]\ncredential_process = sh -ec 'echo >> runs; exec \"{role.command}\"'\n"
        f"[profile web]\nrole_arn = {role.arn}\nweb_identity_token_file = {role.token_file}\n"
    )
    profile = f"export AWS_CONFIG_FILE=config AWS_ENDPOINT_URL=https://store:9443 AWS_CA_BUNDLE={CA} AWS_PROFILE="
    jobs = [role.exports() + "export AWS_ENDPOINT_URL=http://gate:8080\n", f"{profile}process\n", f"{profile}web\n"]
    bypass = f"fencegate bypass --store {sts.URL}/lake"
    verify = "fencegate verify --yes --lock redis://store --name nightly --via S3=http://gate:8080/lake/job"
    for job in jobs:
        assert "credentials with 200" in (text := sh(JOB1, f"{job}! {bypass} 2>&1")), text
    until(STORE, "redis-cli PING")
    assert "verified" in sh(JOB1, jobs[1] + verify)
    assert sh(JOB1, "cat runs") == "\n" * 2

    role.revoke()
    init = f"fencegate init {sts.URL}/lake/job"
    claim = f"fencegate hold {LOCK} --claim http://gate:8081/lake/job/a -- true"
    for job, cause in [(jobs[0], "STS answers 400"), (jobs[1], "it has failed (exit status: 22)")]:
        for command in [bypass, f"{bypass} --anonymous", verify, init, claim]:
            text = sh(JOB1, f"{job}! {command} 2>&1")
            assert f"gives no keys for S3: {cause}" in text and "eyJ" not in text, (command, text)


def start_front():
    extensions = "-addext subjectAltName=DNS:store -addext basicConstraints=CA:FALSE"
    sh(STORE, f"openssl req -x509 -nodes -subj /CN=store {extensions} -key {sts.FOLDER}/key -out sts.crt")
    sh(STORE, f"cp {sts.FOLDER}/key sts.key && cat > front.py", FRONT)
    start(STORE, "python3 front.py")
    until(GATE, f"curl --cacert {CA} https://store:9443")


def identity(role, url):
    return f'web_identity: {{ role_arn: "{role.arn}", token_file: {role.token_file}, sts_url: {url} }}'


def configure(sources):
    rule = '{ name: all, match: { path: "/lake/{job}/{*key}" }, resource: "{job}", token: { header: Fencing-Token } }'
    text = "drain_delay: 0s\nlisteners:\n"
    for port, (name, source) in enumerate(sources.items(), 8080):
        upstream = f"credentials: {{ s3: {{ {source} }} }} }}, {LOGIN}" if source else "}"
        begin = f'name: {name}, bind: "{GATE.address}:{port}", s3: {{ domains: [gate] }}, rules: [{rule}]'
        text += f'  - {{ {begin}, upstream: {{ url: "{sts.URL}", {upstream} }}\n'
    (HERE / "gate.yaml").write_text(text)


def start_gate(sources):
    sh(GATE, "umask 077; echo made-up > id; echo made-up-for-the-job > secret")
    configure(sources)
    sh(GATE, "fencegate check -c gate.yaml")
    # The gate must not follow these variables.
    proxies = " ".join(f"{name}=http://gate:1" for name in ["HTTP_PROXY", "https_proxy", "AWS_ENDPOINT_URL_STS"])
    return start(GATE, f"sh -c '{proxies} exec fencegate serve -c gate.yaml 2> log'")


def signed(access_key="made-up", secret_key="made-up-for-the-job", session_token=None):
    """curl, which prints the status at the end."""
    session = f"-H 'x-amz-security-token: {session_token}'" if session_token else ""
    login = f"--aws-sigv4 aws:amz:us-east-1:s3 -u '{access_key}:{secret_key}' {session}"
    return f"curl -s -w '%{{http_code}}' -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' {login}"


def put(port, job, token):
    text = sh(GATE, f"{signed()} -X PUT -d rows -H 'Fencing-Token: {token}' http://gate:{port}/lake/{job}/a")
    return text[-3:], text


def successful(listener):
    metrics = sh(GATE, "curl -f http://127.0.0.1:9901/metrics")
    return re.search(rf'credentials_last_reload_successful{{listener="{listener}"}} (\d)', metrics)[1]


if __name__ == "__main__":
    main(gate_with_roles, job_with_a_role)
