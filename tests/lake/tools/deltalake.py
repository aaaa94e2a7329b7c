"""Delta Lake for Python. It reads AWS_ENDPOINT_URL_S3 by itself, and commits with a conditional write."""

import os
from pathlib import Path

import deltalake
import pyarrow
from deltalake import DeltaTable, write_deltalake
from pyarrow import csv

from tools import ENDPOINT, digest, reads, writes

RANDOM = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
TABLE, OTHER = "s3://lake/deltalake", "s3://lake/raw/deltalake"
OPTIONS = {"allow_http": "true"}
ROWS = csv.read_csv("rows.csv")


def table(url=TABLE, **options):
    return DeltaTable(url, storage_options=OPTIONS | options)


def rows(found):
    """The rows of a table, read by its own engine."""
    query = deltalake.QueryBuilder().register("found", found).execute("SELECT * FROM found ORDER BY id, name")
    return [(row["id"], row["day"], digest(row["name"].encode())) for row in pyarrow.table(query.read_all()).to_pylist()]


def version():
    return deltalake.__version__


def prepare():
    write_deltalake(OTHER, ROWS, storage_options=OPTIONS)


@writes
def create():
    write_deltalake(TABLE, ROWS, partition_by=["day"], storage_options=OPTIONS)


@writes
def append_multipart():
    text = Path("big").read_bytes().hex()
    names = [text[at : at + (1 << 20)] for at in range(0, len(text), 1 << 20)]
    large = pyarrow.table({"id": range(100, 100 + len(names)), "day": ["sun"] * len(names), "name": names})
    write_deltalake(TABLE, large, mode="append", storage_options=OPTIONS)


@reads
def read_another_table():
    return rows(table(OTHER))


@reads
def read():
    return rows(table())


@writes
def overwrite():
    write_deltalake(TABLE, ROWS.slice(0, 2), mode="overwrite", storage_options=OPTIONS)


@writes
def merge_from_another_table():
    merge = table().merge(table(OTHER).to_pyarrow_table(), "old.id = new.id", source_alias="new", target_alias="old")
    return merge.when_not_matched_insert_all().execute()["num_target_rows_inserted"]


@writes
def append_by_host_name():
    # The variable wins over the option `endpoint`.
    os.environ["AWS_ENDPOINT_URL_S3"] = "http://lake.s3.test"
    named = {"virtual_hosted_style_request": "true", "proxy_url": ENDPOINT}
    write_deltalake(TABLE, ROWS, mode="append", storage_options=OPTIONS | named)


@writes
def delete_rows():
    return table().delete("id = 1")["num_deleted_rows"]


@writes
def compact():
    return table().optimize.compact()["numFilesRemoved"]


@writes
def checkpoint():
    table().create_checkpoint()


@writes
def vacuum():
    return len(table().vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False))


@reads
def list_the_history():
    return [commit["operation"] for commit in table().history()], rows(table())
