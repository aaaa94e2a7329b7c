"""The holder of the table `raw`. It keeps its lock while all other jobs run, so its token is the oldest.

For each line of its input, it writes its own table and reads the table that the line names.
"""

import os
import sys

import s3

bucket = s3.Bucket(os.environ["AWS_ENDPOINT_URL_S3"], (os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]))
for number, table in enumerate(sys.stdin):
    try:
        bucket.send("PUT", "raw/heartbeat", str(number).encode())
        for key in list(bucket.objects(f"{table.strip()}/"))[:1]:
            bucket.send("HEAD", key)
        print("ok", flush=True)
    except s3.Refused as refusal:
        print(repr(refusal), flush=True)
