"""HTTP stores that are neither S3 nor WebDAV. Each takes its usual client through `init`'s file, and `verify` uses claims."""

import json
import os
import shlex
import sys
from pathlib import Path

import install
from hosts import AS_SERVER, GATE, JOB1, JOB2, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps
from setting import DATA

LISTS = Path(__file__).with_suffix("")
PORT = 9001
SITE = f"http://store:{PORT}"
LOCK_DOWN = f"""table inet fencegate {{ chain input {{
    type filter hook input priority 0; tcp dport {PORT} ip saddr != {GATE.address} reject with tcp reset; }}; }}"""


def protect(job, url=SITE):
    """The job writes $WHO to the store at $STORE_URL. The last writer is job2."""
    os.environ.update(LOCK_URL="redis://store")
    start(STORE, "redis-server --protected-mode no --appendonly yes --appendfsync always")
    until(STORE, "redis-cli PING")
    until(GATE, f"curl {SITE}")
    steps = Steps.begin(f"fencegate init --name nightly --jobs job1,job2 {url}", job)
    steps.verify = steps.verify.replace("/FOLDER", "")
    assert not last_line(f"{steps.verify} --accept-claims", 1).startswith("verified")
    sh(STORE, "nft -f -", LOCK_DOWN)
    for host in [JOB1, JOB2]:
        sh(host, f"WHO={host.name} {steps.hold}")
    late = attempt(JOB1, steps.as_holder(1, "WHO=late STORE_URL=$URL ./job"))
    assert late.returncode != 0 and "stale-token" in late.stderr, late
    assert "--accept-claims" in last_line(steps.verify, 1)
    assert last_line(f"{steps.verify} --accept-claims", 0).startswith("verified by claims")
    return steps


def last_line(verify, code):
    done = attempt(JOB1, verify)
    print(done.stdout)
    assert done.returncode == code, done
    return done.stdout.splitlines()[-1]


def python(script, modules=None):
    """Without modules from PyPI, the script gets Debian's."""
    program = f"PYTHONPATH={modules} {sys.executable}" if modules else "/usr/bin/python3"
    return f"{program} -B -c {shlex.quote(script)}"


def git():
    here = DATA / "store"
    modules = ["mpm_prefork", "authz_core", "authz_user", "authn_core", "authn_file", "auth_basic", "alias", "env", "cgi"]
    (here / "httpd.conf").write_text(
        "".join(f"LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so\n" for name in modules)
        + f"DefaultRuntimeDir .\nPidFile httpd.pid\nErrorLog httpd.log\nServerName store\nListen {PORT}\n"
        + f"SetEnv GIT_PROJECT_ROOT {here}\nSetEnv GIT_HTTP_EXPORT_ALL\nScriptAlias / /usr/lib/git-core/git-http-backend/\n"
        + "<Location />\nAuthType Basic\nAuthName store\nAuthUserFile users\nRequire valid-user\n</Location>\n"
    )
    sh(STORE, f"git init --bare -b main app.git; echo job:$(openssl passwd -apr1 {PASSWORD}) > users")
    start(STORE, f"{AS_SERVER} apache2 -DFOREGROUND -d {here} -f httpd.conf")
    os.environ.update(FENCEGATE_STORE_PASSWORD=PASSWORD)
    job = f"""git init -q -b main $WHO && cd $WHO
        git -c user.name=job -c user.email=job@store commit -q --allow-empty -m $WHO
        git -c credential.helper='!f() {{ echo password={PASSWORD}; }}; f' push -f $STORE_URL main"""
    steps = protect(job, f"http://job@store:{PORT}/app.git")
    assert sh(STORE, "git -C app.git log --format=%s") == "job2\n"
    assert last_line(f"FENCEGATE_STORE_PASSWORD=typo {steps.verify} --accept-claims", 1).startswith("not verified")
    for rest, is_refused in [("/a%2Fb", False), ("//a", False), ("/../a", True), ("/..%2Fa", True), ("%2Fa", True), ("/a%5Cb", True)]:
        answer = attempt(JOB1, steps.as_holder(2**62, f"curl -i --path-as-is -u job:{PASSWORD} -d 1 $URL{rest}")).stdout
        assert ("ambiguous-path" if is_refused else "404 Not Found") in answer, (rest, answer)


def registry():
    settings = {"version": 0.1, "storage": {"filesystem": {"rootdirectory": "images"}}, "http": {"addr": f":{PORT}"}}
    (DATA / "store/registry.yaml").write_text(json.dumps(settings))
    start(STORE, "docker-registry serve registry.yaml")
    skopeo = "skopeo --insecure-policy --tmpdir ."
    protect(f"""echo $WHO > $WHO; tar czf layer.tgz $WHO
        {skopeo} copy -q --dest-tls-verify=false tarball:layer.tgz docker://${{STORE_URL#http://}}/app:today""")
    sh(GATE, f"{skopeo} copy --src-tls-verify=false docker://store:{PORT}/app:today dir:image")
    assert sh(GATE, "tar xOf image/$(jq -r '.layers[0].digest[7:]' image/manifest.json)") == "job2\n"


def dynamodb():
    start(STORE, f"node {dynalite()}/dynalite/cli.js --port {PORT} --createTableMs 0")
    os.environ.update(AWS_ACCESS_KEY_ID="job", AWS_SECRET_ACCESS_KEY=PASSWORD, AWS_EC2_METADATA_DISABLED="true")
    client = "import boto3, os; db = boto3.client('dynamodb', 'us-east-1', endpoint_url=os.environ['STORE_URL']); "
    create = """db.create_table(TableName='runs', BillingMode='PAY_PER_REQUEST', KeySchema=[{'AttributeName': 'id', 'KeyType': 'HASH'}],
        AttributeDefinitions=[{'AttributeName': 'id', 'AttributeType': 'S'}])"""
    until(GATE, f"STORE_URL={SITE} {python(client + create)}")
    protect(python(client + "db.put_item(TableName='runs', Item={'id': {'S': 'today'}, 'by': {'S': os.environ['WHO']}})"))
    read = "print(db.scan(TableName='runs')['Items'][0]['by']['S'])"
    assert sh(GATE, f"STORE_URL={SITE} {python(client + read)}") == "job2\n"


def google():
    modules = google_modules()
    server = f"-m gcp_storage_emulator start --host 0.0.0.0 --port {PORT} --in-memory --default-bucket lake"
    start(STORE, f"env PYTHONPATH={modules} {sys.executable} -B {server}")
    upload = """import os
from google.auth.credentials import AnonymousCredentials
from google.cloud.storage import Client
bucket = Client("test", AnonymousCredentials(), client_options={"api_endpoint": os.environ["STORE_URL"]}).bucket("lake")
with bucket.blob("day/new").open("w", chunk_size=256 * 1024) as file:
    file.write(os.environ["WHO"] * 150_000)
bucket.rename_blob(bucket.blob("day/new"), "day/report")"""
    steps = protect(python(upload, modules))
    read = f"curl -f {SITE}/download/storage/v1/b/lake/o/day%2Freport?alt=media"
    assert sh(GATE, read) == "job2" * 150_000
    gate = steps.hold.partition("STORE_URL=")[2].split()[0]
    sh(JOB1, f"WHO=caught STORE_URL={SITE} " + steps.hold.replace(f"--via STORE_URL={gate}", f"--catch store:{PORT}={gate}"))
    assert sh(GATE, read) == "caught" * 150_000


def opensearch():
    prefix = opensearch_prefix()
    package, home = prefix / "libexec/opensearch", DATA / "store"
    sh(STORE, f"mkdir plugins modules bin lib logs; cp -r {package}/config .; cp -r {package}/modules/transport-netty4 modules")
    settings = {"http.host": "0.0.0.0", "http.port": PORT, "discovery.type": "single-node"}
    (home / "config/opensearch.yml").write_text(json.dumps(settings | {"cluster.routing.allocation.disk.threshold_enabled": False}))
    options = f"-Xmx512m -Dopensearch.path.home={home} -Dopensearch.path.conf={home}/config -Dopensearch.distribution.type=tar"
    agent = " ".join(f"-Xbootclasspath/a:{jar}" for jar in package.glob("agent/*bootstrap*.jar"))
    java = f"{prefix}/bin/java {' '.join(install.JVM_OPTIONS)} {options} {agent} -cp {package}/lib/*"
    start(STORE, f"{AS_SERVER} {java} org.opensearch.bootstrap.OpenSearch")
    until(GATE, f"curl -f -X PUT {SITE}/items")
    protect("""curl -fsS --json "{\\"by\\": \\"$WHO\\"}" $STORE_URL/_doc/a%2Fb""", f"{SITE}/items")
    assert sh(GATE, f"curl -f {SITE}/items/_source/a%2Fb | jq -r .by") == "job2\n"
    assert sh(GATE, f"curl -f {SITE}/_cat/indices?h=index") == "items\n"


def dynalite():
    return install.npm("dynalite", LISTS)


def google_modules():
    return install.pip("google-storage", LISTS / "requirements.txt")


def opensearch_prefix():
    return install.conda("opensearch", "opensearch=3.5.0", "openjdk=21")


if __name__ == "__main__":
    install.INSTALLED = Path(sys.argv[2])
    # The sandbox has no network.
    if download := {"dynamodb": dynalite, "google": google_modules, "opensearch": opensearch_prefix}.get(sys.argv[1]):
        download()
    main(git, registry, dynamodb, google, opensearch)
