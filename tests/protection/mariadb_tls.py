"""Which clients of MariaDB get TLS at the local port of `hold`, on each way to the gate, and the server's own TLS."""

import os
import shlex
import sys
from pathlib import Path

from hosts import GATE, JOB1, STORE, attempt, main, sh
from init import PASSWORD, Steps
from servers import MARIADB, start_mariadb
from setting import DATA, PATIENCE

CLIENT = shlex.join([sys.executable, str(Path(__file__).parents[1] / "harness/mariadb_11.py"), sys.argv[2]])
LOGIN = f"-h 127.0.0.1 -P $PORT -u job -p{PASSWORD}"
WRITE = f"{CLIENT} {LOGIN} -e 'INSERT INTO t VALUES (42) RETURNING n'"
CERTIFICATE = DATA / "gate/gate.pem"
PYTHON = f"""python3 -c "import DRIVER; c = DRIVER.connect(host='127.0.0.1', port=$PORT, user='job', password='{PASSWORD}',
    ssl=dict(ca='{CERTIFICATE}')); c.query('INSERT INTO t VALUES (42)'); c.commit(); print(42)" """
LENIENT = f"mariadb -N {LOGIN} --skip-ssl-verify-server-cert -e 'INSERT INTO t VALUES (42) RETURNING n'"
# Without an offer of TLS these go on. With one, they check the certificate.
WITH_AUTHORITY = [
    PYTHON.replace("DRIVER", "pymysql"),
    PYTHON.replace("DRIVER", "MySQLdb"),
    f"{LENIENT} --ssl-ca={CERTIFICATE}",
    f"printf '[client]\\nssl_ca = {CERTIFICATE}\\n' > ~/.my.cnf; {LENIENT}; rm ~/.my.cnf",
]


def each_way():
    start_mariadb()
    sh(STORE, MARIADB, f"CREATE DATABASE app; GRANT ALL ON app.* TO job IDENTIFIED BY '{PASSWORD}'; CREATE TABLE app.t (n int)")
    names = f"-subj /CN=gate -addext subjectAltName=DNS:gate,IP:{GATE.address} -addext basicConstraints=CA:FALSE"
    sh(GATE, f"openssl req -x509 -nodes {names} -keyout gate.key -out gate.pem")
    os.environ.update(MYSQL_PWD=PASSWORD, SSL_CERT_FILE=str(CERTIFICATE))
    for scene, options in [(loopback, ""), (without_tls, "--jobs job1"), (with_tls, "--jobs job1 --tls-cert gate.pem --tls-key gate.key")]:
        steps = Steps.begin(f"fencegate init -o {scene.__name__}.yaml --name nightly {options} mysql://job@store/app", "")
        scene(steps.text)
        steps.gate.terminate()
        steps.gate.wait(PATIENCE)


def loopback(printed):
    assert "need --skip-ssl if you use --catch" in printed, printed
    way = "--via URL=mysql://127.0.0.1:3307/app"
    for script in [WRITE, f"{WRITE} --skip-ssl", *WITH_AUTHORITY, f"{WRITE} && mariadb-dump {LOGIN} app > dump && mariadb {LOGIN} < dump"]:
        writes(GATE, way, script)
    fails(GATE, way, WRITE, "stale-token", token=6)
    fails(GATE, way, f"{WRITE} -pwrong", "Access denied")
    fails(GATE, way, f"{WRITE} --ssl-ca={CERTIFICATE}", "ERROR 2026", "name the authority only in the URL")
    # Under another name, the client refuses the certificate, before or after its login. The job hides that.
    for option in ["--default-auth=mysql_clear_password", ""]:
        done, _ = hold(GATE, way, f"{WRITE}; {WRITE} -h localhost {option} || true", 7)
        assert done.returncode == 76 and "-h 127.0.0.1" in done.stderr, done
    writes(GATE, way, f"{LENIENT} -h localhost")
    way = "--catch 127.0.0.1:3306=mysql://127.0.0.1:3307/app"
    fails(GATE, way, WRITE, "ERROR 2026", "--skip-ssl")
    writes(GATE, way, f"{WRITE} --skip-ssl")


def without_tls(printed):
    assert "need --skip-ssl, because the listener has no TLS" in printed, printed
    way = "--via URL=mysql://gate:3307/app"
    fails(JOB1, way, WRITE, "ERROR 2026", "--skip-ssl")
    writes(JOB1, way, f"{WRITE} --skip-ssl")


def with_tls(printed):
    assert "need --skip-ssl if you use --catch" in printed, printed
    way = "--via URL=mysql://gate:3307/app"
    for query in ["ssl-mode=VERIFY_IDENTITY", f"ssl-ca={CERTIFICATE}"]:
        writes(JOB1, f"{way}'?{query}'", WRITE)
    # Nobody would check the gate's certificate.
    for query in ["", "?ssl-mode=REQUIRED&trustServerCertificate=true"]:
        fails(JOB1, f"{way}'{query}'", WRITE, "ERROR 2026", "--skip-ssl", "ssl-mode=VERIFY_IDENTITY")
    del os.environ["SSL_CERT_FILE"]
    fails(JOB1, f"{way}?ssl-mode=VERIFY_IDENTITY", WRITE, "certificate")


def automatic_certificate():
    """`bypass` finds an account that needs TLS. An older server gets a certificate like that of a newer one."""
    options = ""
    if "Ver 10." in sh(STORE, "mariadbd --version"):
        sh(STORE, "openssl req -x509 -nodes -subj '/CN=MariaDB Server' -keyout own.key -out own.pem")
        options = f"--ssl-cert={DATA}/store/own.pem --ssl-key={DATA}/store/own.key"
    start_mariadb(options)
    sh(STORE, MARIADB, f"CREATE DATABASE app; GRANT ALL ON app.* TO job@'{GATE.address}' IDENTIFIED BY '{PASSWORD}' REQUIRE SSL")
    sh(STORE, MARIADB, "CREATE USER other IDENTIFIED BY 'other'")
    sh(JOB1, "openssl req -x509 -nodes -subj /CN=other -keyout other.key -out other.pem")
    bypass = f"MYSQL_PWD={PASSWORD} fencegate bypass --store mysql://job@store/app"
    assert sh(GATE, f"! {bypass}").startswith("open")
    assert sh(JOB1, bypass).startswith("closed")
    for query in ["ssl-mode=VERIFY_IDENTITY", "ssl-ca=other.pem"]:
        assert sh(JOB1, f"! {bypass}?{query}").startswith("can't tell")


def writes(host, way, script):
    done, new_rows = hold(host, way, script, 7)
    assert (done.returncode, done.stdout, done.stderr, new_rows) == (0, "42\n", "", 1), done


def fails(host, way, script, *texts, token=7):
    done, new_rows = hold(host, way, script, token)
    assert done.returncode and not new_rows and all(text in done.stdout + done.stderr for text in texts), done


def hold(host, way, script, token):
    def rows():
        return int(sh(STORE, f"{MARIADB} -N", "SELECT count(*) FROM app.t"))

    before = rows()
    job = shlex.quote("exec 2>&1; PORT=${URL##*:}; PORT=${PORT%%/*}; PORT=${PORT:-3306}; " + script)
    done = attempt(host, f"fencegate hold --strict --ttl 10m --lock 'exec:echo {token}' --lock-name nightly {way} -- sh -ec {job}")
    return done, rows() - before


if __name__ == "__main__":
    main(each_way, automatic_certificate)
