"""A job with opensearch-py. ../store.py describes the verbs."""

import os
import sys

from opensearchpy import OpenSearch, helpers

verb, index = sys.argv[1:]
client = OpenSearch(os.environ["ADDRESS"], sniff_on_start=True, sniff_on_connection_fail=True, sniff_timeout=120, timeout=120)

if verb == "work":
    print(helpers.bulk(client, ({"_id": n, "total": n} for n in range(200)), index=index, chunk_size=50))
    print(client.update(index=index, id=3, body={"doc": {"total": 1000}})["result"])
    print(client.delete(index=index, id=5, refresh=True)["result"])
    for hit in helpers.scan(client, {"sort": "total"}, index=index, size=50, preserve_order=True):
        print(hit["_id"], hit["_source"])
elif verb == "write":
    for line in sys.stdin:
        print(client.index(index=index, id=line.strip(), body={"total": 1})["_id"])
else:
    client.indices.refresh(index=index)
    for hit in client.search(index=index, size=10000)["hits"]["hits"]:
        print(hit["_id"])
