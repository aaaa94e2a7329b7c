"""A job with pymongo. ../store.py describes the verbs."""

import os
import sys

from gridfs import GridFSBucket
from pymongo import MongoClient, ReadPreference

verb, name = sys.argv[1:]


def work(client, orders):
    orders.create_index("customer")
    orders.insert_many({"_id": number, "customer": number % 7, "total": number} for number in range(500))
    print(orders.update_many({"customer": 3}, {"$inc": {"total": 1000}}).modified_count)
    with orders.watch() as changes, client.start_session() as session:
        session.with_transaction(lambda session: orders.delete_many({"customer": 5}, session=session))
        print(next(changes)["operationType"])
        secondary = orders.with_options(read_preference=ReadPreference.SECONDARY)
        for order in secondary.find(sort=[("_id", 1)], batch_size=50, session=session):
            print(order)
    files = GridFSBucket(client.shop, name)
    content = os.urandom(3 << 20)
    assert files.open_download_stream(files.upload_from_stream("report", content)).read() == content


with MongoClient(f"mongodb://{os.environ['ADDRESS']}/?{os.environ['OPTIONS']}") as client:
    collection = client.shop[name]
    if verb == "work":
        work(client, collection)
    elif verb == "write":
        for line in sys.stdin:
            collection.insert_one({"record": line.strip()})
            print(line.strip())
    else:
        for document in collection.find():
            print(document["record"])
