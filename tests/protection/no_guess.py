"""`init`, `lock-down`, `bypass` and `verify` at stores that are set up a little differently than in the guides."""

import json
import os

import providers
from access import CLIENTS
from accounts import WebDav
from hosts import GATE, JOB1, JOB2, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps, indented
from servers import start_minio

INIT = "fencegate init --name nightly --jobs job1 "


def minio_with_a_job(**variables):
    os.environ.update(variables)
    providers.prepare()
    start_minio("lake")
    sh(GATE, f"mc admin user add store job {PASSWORD} && mc admin policy attach store readwrite --user job")
    os.environ.update(AWS_ACCESS_KEY_ID="job", AWS_SECRET_ACCESS_KEY=PASSWORD)


def attach(name, *statements):
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    sh(GATE, f"mc admin policy create store {name} /dev/stdin && mc admin policy attach store {name} --user job", policy)


def bucket_in_the_host():
    minio_with_a_job(MINIO_DOMAIN="s3.test,files.test")
    for name in ["lake.s3.test", "s3.test", "lake.files.test", "eu.s3.other.test"]:
        providers.point(providers.A, name=name)
    for url, wanted in [
        ("http://lake.s3.test:9000", "http://s3.test:9000/lake"),
        ("http://LAKE.s3.test:9000/daily/", "http://s3.test:9000/lake/daily"),
        ("http://lake.files.test:9000/daily", "http://files.test:9000/lake/daily"),
    ]:
        for keys in ["", "env -u AWS_ACCESS_KEY_ID -u AWS_SECRET_ACCESS_KEY"]:
            assert f"give init {wanted} in" in (said := sh(GATE, f"! {keys} {INIT} {url} 2>&1")), said
    sh(GATE, f"test ! -e fence.yaml; {INIT} http://s3.test:9000/lake/daily; {INIT} http://eu.s3.other.test:9000/lake -o other.yaml")


def minio_behind_nginx():
    minio_with_a_job()
    proxy = "proxy_pass http://127.0.0.1:9000; proxy_set_header Host $http_host; client_max_body_size 0;"
    hidden = "proxy_hide_header X-Minio-Error-Code; proxy_hide_header X-Minio-Error-Desc;"
    providers.start_nginx(f"server {{ listen 9443; location / {{ {proxy} }} }} server {{ listen 9444; location / {{ {proxy} {hidden} }} }}")
    assert "(MinIO)" in sh(GATE, INIT + "http://store:9444/lake -o hidden.yaml")
    put = "curl -f --aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY -X PUT -d 1"
    steps = Steps.begin(INIT + "http://store:9443/lake", f"{put} $AWS_ENDPOINT_URL_S3/lake/a")
    assert indented(sh(GATE, "fencegate lock-down")) == steps.lock_down and "--run" in steps.lines(""), steps.text
    sh(GATE, steps.lines(""))
    assert sh(JOB1, f"{steps.hold}; {steps.verify}").endswith("and so is a direct one with this login\n")
    attach("revoked", {"Effect": "Deny", "Action": ["s3:PutObject"], "Resource": ["arn:aws:s3:::lake/*"]})
    sh(JOB1, f"! {steps.hold}")


def policy_that_demands_encryption():
    minio_with_a_job(MINIO_KMS_SECRET_KEY="key:" + "A" * 43 + "=")
    steps = Steps.begin(INIT + "http://store:9000/lake", "")
    bypass = "fencegate bypass --store http://store:9000/lake"
    for kind in ["AES256", "aws:kms"]:
        condition = {"StringNotEquals": {"s3:x-amz-server-side-encryption": kind}}
        sh(GATE, "mc admin policy detach store encrypted --user job || true")
        attach("encrypted", {"Effect": "Deny", "Action": ["s3:PutObject"], "Resource": ["arn:aws:s3:::lake/*"], "Condition": condition})
        assert (said := sh(JOB1, f"! {bypass}")).startswith("open") and "x-amz-server-side-encryption" in said, said
    # Only the policy shows the key's name.
    condition = {"StringNotEquals": {"s3:x-amz-server-side-encryption-aws-kms-key-id": "key"}}
    attach("one-key", {"Effect": "Deny", "Action": ["s3:PutObject"], "Resource": ["arn:aws:s3:::lake/*"], "Condition": condition})
    assert (said := sh(JOB1, f"! {bypass}")).startswith("open") and "kms-key-id" in said, said
    sh(GATE, steps.lines(""))
    assert sh(JOB1, bypass).startswith("closed")
    said = sh(JOB1, steps.verify)
    assert said.endswith("and so is a direct one with this login\n") and "ok           cut-upload" in said, said
    assert sh(GATE, "mc ls -r store/lake") == ""


def writes(user, url):
    return attempt(JOB1, f"curl -f -u {user}:{PASSWORD} -X PUT -d 1 {url}").returncode == 0


def account_at_nginx():
    providers.prepare()
    sh(STORE, f"mkdir -p www/own www/owner; for U in job.1 job-1 other; do echo $U:$(openssl passwd -apr1 {PASSWORD}); done > users")
    site = "listen 9443; root www; dav_methods PUT DELETE MOVE COPY; auth_basic store; auth_basic_user_file users;"
    load = providers.start_nginx(f"server {{ {site} }}")
    os.environ.update(FENCEGATE_STORE_PASSWORD=PASSWORD)
    assert "Other applications can no longer write" in sh(GATE, INIT + "http://job.1@store:9443/own -o all.yaml")
    said = sh(GATE, f"! FENCEGATE_STORE_PASSWORD= {INIT} --lock-down account http://store:9443/own 2>&1")
    assert "only if the job logs in by Basic" in said, said
    steps = Steps.begin(INIT + "--lock-down account http://job.1@store:9443/own", "")
    assert indented(sh(GATE, "fencegate lock-down")) == steps.lock_down
    load(f"server {{ {steps.lines('')} {site} }}")
    assert [writes(user, "http://store:9443/own/a") for user in ["job.1", "job-1", "other"]] == [False, True, True]
    assert writes("job.1", "http://store:9443/owner/a")
    for user, target, status in [("job.1", "http://store:9443/own/b", 403), ("job.1", "/own/b", 403), ("job.1", "/owner/b", 204), ("other", "/own/b", 204)]:
        copy = f"curl -o /dev/null -w '%{{http_code}}' -u {user}:{PASSWORD} -X COPY -H 'Destination: {target}' http://store:9443/owner/a"
        assert sh(JOB1, copy) == str(status), (user, target)
    assert sh(JOB1, steps.verify).endswith("and so is a direct one with this login\n")


def account_at_apache():
    providers.prepare()
    store = WebDav()
    sh(STORE, "sed -i 's/^Require user job$/Require user job other/' httpd.conf")
    steps = Steps.begin(f"{store.variables} {INIT} --lock-down account {store.url}", "")
    store.lock_down(steps)
    assert [writes(user, "http://store:9002/own/a") for user in ["job", "other", "reader"]] == [False, True, False]
    sh(JOB1, f"! curl -f -u job:{PASSWORD} -X COPY -H 'Destination: http://store:9002/own/b' http://store:9002/second/a")
    sh(JOB2, f"URL={store.url}; {store.script(CLIENTS['the job'], 'read', 'own')}; ! curl -f -X PUT -d 1 http://store:9002/own/a")
    assert sh(JOB1, f"export {store.variables}; {steps.verify}").endswith("and so is a direct one with this login\n")


LIKE_AMAZON = """
import http.server
class Store(http.server.BaseHTTPRequestHandler):
    def version_string(self):
        return "AmazonS3"
    def do_GET(self):
        exists = self.headers["host"].startswith("lake.") or self.path.startswith(("/lake", "/logs"))
        self.send_response(403 if exists else 404)
        self.send_header("content-length", len(body := f"<Error><Code>{'AccessDenied' if exists else 'NoSuchBucket'}</Code></Error>".encode()))
        self.end_headers()
        self.wfile.write(body * (self.command == "GET"))
    do_HEAD = do_GET
http.server.ThreadingHTTPServer(("", 80), Store).serve_forever()
"""


def as_amazon_documents_it():
    """Only what `init` prints."""
    providers.prepare()
    sh(STORE, "cat > amazon.py", LIKE_AMAZON)
    start(STORE, "python3 amazon.py")
    os.environ.update(AWS_ACCESS_KEY_ID="job", AWS_SECRET_ACCESS_KEY=PASSWORD)
    for host, partition in [("s3.cn-north-1.amazonaws.com.cn", "aws-cn"), ("s3.us-gov-west-1.amazonaws.com", "aws-us-gov")]:
        for name in [host, f"lake.{host}"]:
            providers.point(providers.A, name=name)
        until(GATE, f"curl http://{host}")
        assert f"give init http://{host}/lake/job in" in sh(GATE, f"! {INIT} http://lake.{host}/job 2>&1")
        steps = Steps(sh(GATE, f"{INIT} http://{host}/lake/job -o {partition}.yaml"))
        assert json.loads(steps.lines(""))["Statement"][0]["Resource"] == [f"arn:{partition}:s3:::lake{end}" for end in ["", "/job/*"]]
        assert "untried at Amazon" in steps.text and "lock_down: network" in steps.text
        assert indented(sh(GATE, f"fencegate lock-down -c {partition}.yaml")) == steps.lock_down
    for words in [f"AWS_REGION=cn-north-1 {INIT} http://db/lake -o region.yaml", "fencegate lock-down -c region.yaml"]:
        assert "arn:aws-cn:s3:::lake" in sh(GATE, words)
    steps = Steps(sh(GATE, f"{INIT} --lock-down network http://{host}/lake/job http://{host}/logs"))
    assert [json.loads(block)["Resource"] for block in steps.blocks] == [f"arn:{partition}:s3:::{place}/*" for place in ["lake/job", "logs"]]
    assert "policy of the bucket lake:" in steps.text and "policy of the bucket logs:" in steps.text


if __name__ == "__main__":
    main(bucket_in_the_host, minio_behind_nginx, policy_that_demands_encryption, account_at_nginx, account_at_apache, as_amazon_documents_it)
