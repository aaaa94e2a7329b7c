"""boto3. Versions before 1.28 don't read AWS_ENDPOINT_URL_S3, so they get the address as an argument."""

from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from tools import (
    ENDPOINT,
    NAMED_ENDPOINT,
    ODD_NAMES,
    assert_same,
    fetch,
    reads,
    short,
    writes,
)

ROWS = Path("rows.csv").read_bytes()
OWN_SETTING = ENDPOINT if int(boto3.__version__.split(".")[1]) < 28 else None


def client(endpoint=OWN_SETTING, **options):
    return boto3.client("s3", endpoint_url=endpoint, config=Config(**options))


def at(name):
    return {"Bucket": "lake", "Key": f"boto3/{name}"}


def version():
    return boto3.__version__


@writes
def write():
    return client().put_object(**at("rows.csv"), Body=ROWS, Metadata={"origin": "a  test"})["ETag"]


@writes
def write_folder_markers():
    s3 = client()
    for name in ("", "folder/"):
        s3.put_object(**at(name))


@writes
def write_multipart():
    client().upload_file("big", **at("big"))


@writes
def abort_an_upload():
    s3 = client()
    upload = at("aborted") | {"UploadId": s3.create_multipart_upload(**at("aborted"))["UploadId"]}
    s3.upload_part(**upload, PartNumber=1, Body=ROWS)
    parts = [part["ETag"] for part in s3.list_parts(**upload)["Parts"]]
    uploads = [found["Key"] for found in s3.list_multipart_uploads(Bucket="lake", Prefix="boto3/aborted")["Uploads"]]
    s3.abort_multipart_upload(**upload)
    return parts, uploads


@short
@writes
def write_odd_keys():
    s3 = client()
    for name in ODD_NAMES:
        s3.put_object(**at(name), Body=name.encode())
    return [s3.get_object(**at(name))["Body"].read().decode() for name in ODD_NAMES]


@writes
def write_with_a_checksum_in_a_trailer():
    """boto3 chooses a trailer only for https://. The hooks let it do so for the local port."""

    def scheme(old, new):
        def change(request, **_):
            request.url = request.url.replace(old, new, 1)
            if new == "http:":
                assert request.headers["X-Amz-Trailer"] == b"x-amz-checksum-crc32"

        return change

    s3 = client(ENDPOINT.replace("http:", "https:"))
    s3.meta.events.register("before-send.s3", scheme("https:", "http:"))
    return s3.put_object(**at("trailer"), Body=ROWS, ChecksumAlgorithm="CRC32")["ChecksumCRC32"]


@short
@reads
def read_another_table():
    client().download_file("lake", "raw/big", "copy")
    assert_same("copy", "big")


@reads
def list_in_pages():
    s3 = client()
    pages = {"Bucket": "lake", "Prefix": "boto3/", "PaginationConfig": {"PageSize": 3}}
    kinds = {"list_objects": "Contents", "list_objects_v2": "Contents", "list_object_versions": "Versions"}
    return [list(s3.get_paginator(kind).paginate(**pages).search(f"{entries}[].Key")) for kind, entries in kinds.items()]


@reads
def look_at_the_bucket():
    s3 = client()
    s3.head_bucket(Bucket="lake")
    tables = s3.list_objects_v2(Bucket="lake", Delimiter="/")["CommonPrefixes"]
    return [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]], tables


@writes
def overwrite_if_unchanged():
    s3 = client()
    etag = s3.head_object(**at("rows.csv"))["ETag"]
    s3.put_object(**at("rows.csv"), Body=b"new", IfMatch=etag)
    codes = []
    for condition in ({"IfMatch": etag}, {"IfNoneMatch": "*"}):
        try:
            s3.put_object(**at("rows.csv"), Body=b"too late", **condition)
        except ClientError as error:
            codes.append(error.response["Error"]["Code"])
    assert codes == ["PreconditionFailed"] * 2, codes


@writes
def tag():
    s3 = client()
    s3.put_object_tagging(**at("rows.csv"), Tagging={"TagSet": [{"Key": "state", "Value": "checked"}]})
    return s3.get_object_tagging(**at("rows.csv"))["TagSet"]


@writes
def copy_from_another_table():
    s3 = client()
    for name in ("rows.csv", "big"):
        s3.copy({"Bucket": "lake", "Key": f"raw/{name}"}, **at(f"copied/{name}"))


@writes
def move():
    s3 = client()
    s3.copy_object(**at("moved"), CopySource=at(ODD_NAMES[0]))
    s3.delete_object(**at(ODD_NAMES[0]))


@writes
def write_and_read_presigned():
    found = []
    for signature in ("s3", "s3v4"):
        s3, place = client(signature_version=signature), at(f"presigned-{signature}")
        fetch(s3.generate_presigned_url("put_object", place | {"ContentType": "text/csv"}), "PUT", ROWS)
        found.append(fetch(s3.generate_presigned_url("get_object", place)))
    return found


@short
@writes
def work_by_host_name():
    s3 = client(NAMED_ENDPOINT, s3={"addressing_style": "virtual"}, proxies={"http": ENDPOINT})
    s3.put_object(**at("by-host/a"), Body=ROWS)
    s3.copy_object(**at("by-host/b"), CopySource="lake/raw/rows.csv")
    s3.delete_objects(Bucket="lake", Delete={"Objects": [{"Key": "boto3/by-host/a"}]})
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket="lake", Prefix="boto3/by-host/")["Contents"]]


@writes
def delete():
    client().delete_object(**at("big"))


@writes
def bulk_delete_a_thousand_keys():
    names = ODD_NAMES + [f"absent/{number}" for number in range(1000 - len(ODD_NAMES))]
    answer = client().delete_objects(Bucket="lake", Delete={"Objects": [{"Key": f"boto3/{name}"} for name in names]})
    return len(answer["Deleted"]), answer.get("Errors")


@writes
def delete_the_table():
    bucket = boto3.resource("s3", endpoint_url=OWN_SETTING).Bucket("lake")
    return [answer.get("Errors") for answer in bucket.objects.filter(Prefix="boto3/").delete()]
