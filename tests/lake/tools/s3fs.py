"""s3fs, the file system of fsspec, pandas and Dask. It reads AWS_ENDPOINT_URL_S3 by itself."""

import os
import traceback
from pathlib import Path

import s3fs

from tools import ENDPOINT, NAMED_ENDPOINT, ODD_NAMES, assert_same, fetch, reads, writes

TABLE = "lake/s3fs"
files = s3fs.S3FileSystem()


def version():
    return s3fs.__version__


@writes
def write():
    files.makedirs(TABLE, exist_ok=True)
    with files.open(f"{TABLE}/rows.csv", "wb") as file:
        file.write(Path("rows.csv").read_bytes())


@writes
def write_multipart():
    files.put_file("big", f"{TABLE}/big", chunksize=5 << 20)


@writes
def write_odd_keys():
    files.pipe({f"{TABLE}/odd/{name}": name.encode() for name in ODD_NAMES})


@writes
def write_if_absent():
    files.pipe_file(f"{TABLE}/once", b"first", mode="create")
    try:
        files.pipe_file(f"{TABLE}/once", b"second", mode="create")
    except OSError as error:
        return str(error)
    raise AssertionError("the second write has succeeded")


@reads
def read_another_table():
    files.get("lake/raw/big", "copy")
    assert_same("copy", "big")
    return files.cat_file("lake/raw/rows.csv", start=2, end=9)


@reads
def list_tables():
    return files.ls("lake"), files.find(TABLE), files.glob("lake/raw/*.csv"), files.du(TABLE), files.isdir("lake/raw")


@writes
def overwrite():
    files.pipe(f"{TABLE}/rows.csv", b"new")


@writes
def append():
    try:
        with files.open(f"{TABLE}/big", "ab") as file:
            file.write(b"more")
    except OSError:
        # If this `open` fails, s3fs hangs at Python's exit. It does so without the gate too, for example with wrong keys.
        traceback.print_exc()
        os._exit(1)


@writes
def copy_from_another_table():
    files.copy("lake/raw/rows.csv", f"{TABLE}/copied")


@writes
def move():
    files.mv(f"{TABLE}/odd/{ODD_NAMES[0]}", f"{TABLE}/moved")


@reads
def read_presigned():
    return fetch(files.url(f"{TABLE}/rows.csv"))


@writes
def write_by_host_name():
    options = {"s3": {"addressing_style": "virtual"}, "proxies": {"http": ENDPOINT}}
    s3fs.S3FileSystem(endpoint_url=NAMED_ENDPOINT, config_kwargs=options).pipe(f"{TABLE}/by-host", b"by host")


@writes
def delete():
    files.rm(f"{TABLE}/big")


@writes
def delete_the_table():
    files.rm(TABLE, recursive=True)
