"""Starts real servers on the host of the stores."""

from contextlib import ExitStack

from harness import Postgres
from hosts import AS_SERVER, GATE, STORE, sh, start, until
from sandbox import NOT_AS_ROOT
from setting import DATA, LOGS, PATIENCE

MARIADB = f"MYSQL_PWD= mariadb --no-defaults --skip-ssl -S {DATA}/store/socket -u root"
PSQL = "psql -v ON_ERROR_STOP=1 -At -h /run/data -U admin -d"
ACCESS = DATA / "store/pg/pg_hba.conf"


def postgres_in(folder, admin, *options, host=STORE, **place):
    options = [*options, "--dynamic_shared_memory_type=mmap"]
    return Postgres(DATA / host.name / folder, admin, options=options, prefix=host.command(*NOT_AS_ROOT), **place)


def serve(postgres):
    """It ends with the sandbox."""
    postgres.start(ExitStack(), LOGS / "all", PATIENCE)


def start_postgres(database):
    server = postgres_in("pg", "admin", "--ssl=on", address="*", sockets=DATA)
    server.create("--no-locale", "-E", "UTF8", access="local all all trust\nhost all all all md5\n")
    sh(STORE, "openssl req -x509 -nodes -subj /CN=self-signed -keyout pg/server.key -out pg/server.crt")
    serve(server)
    sh(STORE, f"createdb -h {DATA} -U admin {database}")


def start_minio(*buckets):
    start(STORE, "env MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=administrator MINIO_UPDATE=off minio server minio")
    # Without --api, mc falls back to Signature Version 2 if MinIO begins to listen between its two probes.
    sh(GATE, "mc alias set store http://store:9000 admin administrator --api S3v4")
    until(GATE, "mc mb -p" + "".join(f" store/{name}" for name in buckets))


def start_mariadb(more="", folder="store"):
    here = DATA / folder
    options = f"--no-defaults --datadir={here}/db --tmpdir={here} --innodb-log-file-size=4M"
    sh(STORE, f"{AS_SERVER} mariadb-install-db {options} --skip-test-db --auth-root-authentication-method=normal")
    start(STORE, f"{AS_SERVER} mariadbd {options} --socket={here}/socket --skip-name-resolve {more}")
    until(STORE, f"{MARIADB} -S {here}/socket -e 'SELECT 1'")
