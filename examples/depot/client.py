"""Orders tea that is sold out, and watches the total until the tea has arrived.

    python3 -m grpc_tools.protoc -I. --python_out=. --grpc_python_out=. depot.proto
    python3 client.py 127.0.0.1:7411
"""

import sys

import grpc
from depot_pb2 import Amount
from depot_pb2_grpc import StockStub
from google.protobuf.empty_pb2 import Empty

stock = StockStub(grpc.insecure_channel(sys.argv[1]))  # such as 127.0.0.1:7411
tea = ("quern-key", "tea")
try:
    stock.Take(Amount(units=3), metadata=[tea, ("idempotency-key", "sale-17")])
except grpc.RpcError as error:
    if dict(error.trailing_metadata()).get("quern-code") != "SOLD_OUT":
        raise
    stock.Reorder(Amount(units=10), metadata=[tea, ("idempotency-key", "order-1")])

for total in stock.WatchTotal(Empty(), metadata=[("quern-key", "all")]):
    if total.units > 0:
        print(total.units)
        break
