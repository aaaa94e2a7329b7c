"""rclone reads AWS_ENDPOINT_URL_S3 only with `env_auth`. Before it writes a file, it tries to create the bucket."""

from programs import INSTALLED

from tools import (
    ENDPOINT,
    GATE_HAS_KEYS,
    NAMED_ENDPOINT,
    PROXY,
    assert_same,
    fetch,
    reads,
    run,
    short,
    version_in,
    writes,
)

TABLE = "store:lake/rclone"
REMOTE = {"TYPE": "s3", "PROVIDER": "Minio", "ENV_AUTH": "true"}
# Debian's older rclone doesn't read the variable.
if not (INSTALLED / "rclone").exists():
    REMOTE["ENDPOINT"] = ENDPOINT


def rclone(*words, stdin="", proxy=None, **options):
    remote = {f"RCLONE_CONFIG_STORE_{name}": value for name, value in (REMOTE | options).items()}
    return run("rclone", *words, stdin=stdin, **remote, **(proxy or {}))


def version():
    return version_in(rclone("version"))


@short
@writes
def write():
    rclone("copyto", "rows.csv", f"{TABLE}/rows.csv")


@writes
def create_the_bucket_if_it_is_missing():
    rclone("mkdir", TABLE)
    rclone("touch", "--timestamp", "2026-01-01T00:00:00", f"{TABLE}/empty")


@writes
def write_multipart():
    rclone("copy", "big", TABLE, "--s3-upload-cutoff", "5M")


@short
@writes
def sync():
    rclone("sync", "tree", f"{TABLE}/tree")


@reads
def check():
    rclone("check", "--download", "tree", f"{TABLE}/tree")


@reads
def read_another_table():
    rclone("copyto", "store:lake/raw/big", "copy")
    assert_same("copy", "big")


@reads
def list_tables():
    return rclone("lsf", "store:lake"), sorted(rclone("lsf", "-R", "--format", "psh", TABLE).splitlines())


@writes
def overwrite():
    rclone("rcat", f"{TABLE}/rows.csv", stdin="new")
    rclone("touch", "--timestamp", "2026-01-01T00:00:00", f"{TABLE}/rows.csv")


@writes
def copy_from_another_table():
    rclone("copy", "store:lake/raw/big", f"{TABLE}/copied")


@short
@writes
def move():
    rclone("move", f"{TABLE}/tree", f"{TABLE}/moved")


@reads
def read_presigned():
    return fetch(rclone("link", f"{TABLE}/rows.csv").strip())


@writes
def write_by_host_name():
    # The provider Minio always puts the bucket into the path.
    options = {"PROVIDER": "Other", "ENDPOINT": NAMED_ENDPOINT, "FORCE_PATH_STYLE": "false"}
    rclone("copyto", "rows.csv", f"{TABLE}/by-host", proxy=PROXY, **options)


@writes
def write_without_keys_if_the_gate_has_them():
    keys = {"ENV_AUTH": "false", "ENDPOINT": ENDPOINT} if GATE_HAS_KEYS else {}
    rclone("copyto", "rows.csv", f"{TABLE}/unsigned", **keys)


@writes
def delete():
    rclone("deletefile", f"{TABLE}/big")


@short
@writes
def purge_the_table():
    rclone("purge", TABLE)
