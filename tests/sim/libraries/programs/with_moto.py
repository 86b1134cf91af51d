"""boto3, as a client of moto's server."""

import time
import uuid
from contextlib import suppress

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError

session = boto3.Session("test", "test", region_name="us-east-1")
config = Config(connect_timeout=2, read_timeout=2, retries={"max_attempts": 0})
s3 = session.client("s3", endpoint_url="http://server:8000", config=config)
while True:
    # The server keeps its objects in memory, so a restart loses them.
    with suppress(BotoCoreError, s3.exceptions.NoSuchBucket):
        key = uuid.uuid4().hex
        s3.create_bucket(Bucket="orders")
        s3.put_object(Bucket="orders", Key=key, Body=b"tea")
        assert key in [entry["Key"] for entry in s3.list_objects_v2(Bucket="orders")["Contents"]]
        print("answered")
    time.sleep(1)
