"""A job that writes with presigned URLs and a form. Its address is in $STORE.

    boto3_presigned.py                 writes, and prints each status
    boto3_presigned.py URL             only prints a URL that is presigned for this address
"""

import os
import sys

import boto3
import requests
from botocore.config import Config


def client(url, version):
    config = Config(signature_version=version)
    keys = {"aws_access_key_id": "key", "aws_secret_access_key": "secret"}
    return boto3.client("s3", endpoint_url=url, region_name="us-east-1", config=config, **keys)


def presigned(s3, key):
    return s3.generate_presigned_url("put_object", Params={"Bucket": "orders", "Key": key})


if sys.argv[1:]:
    sys.exit(print(presigned(client(sys.argv[1], "s3v4"), "early")))
store, gate = os.environ["STORE"], os.environ["GATE"]
v4 = client(store, "s3v4")
print(v4.put_object(Bucket="orders", Key="signed", Body=b"v")["ResponseMetadata"]["HTTPStatusCode"])
print(requests.put(presigned(v4, "v4"), b"v").status_code)
print(requests.put(presigned(client(store, "s3"), "v2"), b"v").status_code)
form = v4.generate_presigned_post("orders", "form")
print(requests.post(form["url"], form["fields"], files={"file": b"v"}).ok)
print(requests.put(os.environ["EARLY"].replace(gate, store), b"v").status_code)
# Only the store knows for which name this one is signed.
late = presigned(client(gate.replace("https:", "http:"), "s3v4"), "late")
print(requests.put(store + late[late.index("/orders") :], b"v").status_code)
print(requests.put(late, b"v", proxies={"http": store}).status_code)
