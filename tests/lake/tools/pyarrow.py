"""pyarrow's S3FileSystem and its datasets. It writes a marker for each folder."""

import pyarrow
from pyarrow import csv, dataset, fs, parquet

from tools import ENDPOINT, NAMED_ENDPOINT, assert_same, reads, writes

TABLE = "lake/pyarrow"
ROWS = csv.read_csv("rows.csv")
# Only a file system from a URL reads AWS_ENDPOINT_URL_S3.
files, _ = fs.FileSystem.from_uri("s3://lake?region=us-east-1")


def write_dataset(rows, **options):
    partitions = {"partitioning": ["day"], "partitioning_flavor": "hive"}
    dataset.write_dataset(rows, f"{TABLE}/days", filesystem=files, format="parquet", **partitions, **options)


def version():
    return pyarrow.__version__


@writes
def write():
    parquet.write_table(ROWS, f"{TABLE}/rows.parquet", filesystem=files)


@writes
def write_multipart():
    fs.copy_files("big", f"{TABLE}/big", destination_filesystem=files)


@writes
def write_partitions():
    write_dataset(ROWS)


@reads
def read_another_table():
    fs.copy_files("lake/raw/big", "copy", source_filesystem=files)
    assert_same("copy", "big")
    return dataset.dataset("lake/raw/rows.csv", filesystem=files, format="csv").to_table().to_pylist()


@reads
def list_tables():
    selectors = fs.FileSelector("lake"), fs.FileSelector(TABLE, recursive=True)
    return [sorted(entry.path for entry in files.get_file_info(selector)) for selector in selectors]


@writes
def overwrite_partitions():
    write_dataset(ROWS.slice(0, 1), existing_data_behavior="delete_matching")


@reads
def read_partitions():
    return dataset.dataset(f"{TABLE}/days", filesystem=files, partitioning="hive").to_table().sort_by("id").to_pylist()


@writes
def copy_from_another_table():
    files.copy_file("lake/raw/rows.csv", f"{TABLE}/copied")


@writes
def move():
    files.move(f"{TABLE}/copied", f"{TABLE}/moved\\here")


@writes
def write_by_host_name():
    named = fs.S3FileSystem(endpoint_override=NAMED_ENDPOINT, force_virtual_addressing=True, proxy_options=ENDPOINT)
    parquet.write_table(ROWS, f"{TABLE}/by-host", filesystem=named)


@writes
def delete():
    files.delete_file(f"{TABLE}/big")


@writes
def empty_the_table():
    files.delete_dir_contents(TABLE)


@writes
def delete_the_table():
    files.delete_dir(TABLE)
