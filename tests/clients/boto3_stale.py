"""A holder becomes stale in the middle of its work. Prints a line of JSON for each call: name, status, error
code and number of retries.

    boto3_stale.py OLD_HOLDERS_URL NEW_HOLDERS_URL
"""

import json
import sys

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

BUCKET = "orders"


def holder(token, url):
    s3 = boto3.client(
        "s3",
        endpoint_url=url,
        region_name="us-east-1",
        aws_access_key_id="key",
        aws_secret_access_key="secret",
        config=Config(read_timeout=20),
    )

    def add_token(request, **_):
        request.headers["Fencing-Token"] = str(token)

    s3.meta.events.register("before-sign.s3", add_token)
    return s3


def note(what, call, **arguments):
    code = None
    try:
        answer = call(Bucket=BUCKET, **arguments)
    except ClientError as error:
        answer = error.response
        code = answer["Error"]["Code"]
    meta = answer["ResponseMetadata"]
    print(json.dumps([what, meta["HTTPStatusCode"], code, meta["RetryAttempts"]]), flush=True)
    return answer


old, new = holder(33, sys.argv[1]), holder(34, sys.argv[2])
upload = note("create", old.create_multipart_upload, Key="parts")["UploadId"]
part = {"Key": "parts", "UploadId": upload, "PartNumber": 1, "Body": b"old"}
parts = [{"PartNumber": 1, "ETag": note("part", old.upload_part, **part)["ETag"]}]
note("put by old", old.put_object, Key="a", Body=b"old")
note("put by new", new.put_object, Key="a", Body=b"new")

note("stale put", old.put_object, Key="a", Body=b"old")
note("stale put of nothing", old.put_object, Key="a", Body=b"")
note("stale large put", old.put_object, Key="a", Body=b"o" * 3_000_000)
note("stale part", old.upload_part, **part)
complete = {"Key": "parts", "UploadId": upload, "MultipartUpload": {"Parts": parts}}
note("stale complete", old.complete_multipart_upload, **complete)
note("stale copy", old.copy_object, Key="b", CopySource={"Bucket": BUCKET, "Key": "a"})
note("stale delete", old.delete_object, Key="a")
note("stale delete of a list", old.delete_objects, Delete={"Objects": [{"Key": "a"}]})
note("stale abort", old.abort_multipart_upload, Key="parts", UploadId=upload)
note("stale read", old.get_object, Key="a")
note("put by new", new.put_object, Key="a", Body=b"new again")
