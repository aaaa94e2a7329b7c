"""The README's lines for HTTP and S3."""

import re

import boto3
import httpx
import requests
from fencegate import Reason
from world import README, refused


def run_block(title, **names):
    exec(re.search(rf"(?s)```python\n(# {title}.*?)```", README)[1], names)  # noqa: S102


def test_requests(world, fences, row):
    names = {"fences": fences, "requests": requests, "name": row.name}
    url = f"http://127.0.0.1:{world.port['http', 'deny']}/orders/{row.id}"
    run_block("requests", url=url, **names)
    with refused(), fences.hold(row.name):
        row.take_over()
        run_block("requests", url=url, **names)


async def test_httpx_with_two_locks(world, fences, row, other):
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{world.port['http', 'deny']}") as client:
        async with fences.hold(row.name, other.name):
            assert (await client.put(f"/orders/{other.id}", headers=fences.headers())).status_code == 200
        with refused(Reason.WRONG_LOCK), fences.hold(row.name):
            fences.check((await client.put(f"/orders/{other.id}", headers=fences.headers())).headers)


def test_boto3(world, fences, row):
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test", "region_name": "us-east-1"}
    s3 = boto3.client("s3", endpoint_url=f"http://127.0.0.1:{world.port['s3', 'deny']}", **keys)
    run_block("boto3", s3=s3, fences=fences)
    with refused(), fences.hold(row.name):
        s3.put_object(Bucket="orders", Key=str(row.id), Body=b"1")
        row.take_over()
        s3.put_object(Bucket="orders", Key=str(row.id), Body=b"2")
    assert row.paid == 100
