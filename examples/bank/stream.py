"""Deposits 100 cents to each of the given accounts over one gRPC stream.

    python3 -m grpc_tools.protoc -I. -I../../proto --python_out=. --grpc_python_out=. \\
        bank.proto quern/v1/grain.proto quern/v1/counter.proto quern/v1/guard.proto
    python3 stream.py 127.0.0.1:7411 bonus-1 alice bob
"""

import sys

import bank_pb2
import grpc
from quern.v1 import grain_pb2, grain_pb2_grpc

address, order, *accounts = sys.argv[1:]

frame = grain_pb2.GrainServiceStreamRequest()
frame.methods.add(ref=1, procedure="/quern.v1.GrainService/Write")
for number, account in enumerate(accounts, start=1):
    command = grain_pb2.GrainCommand(
        kind="bank.v1.Account", method="Deposit", key=account, idempotency_key=order,
        request=bank_pb2.DepositRequest(cents=100).SerializeToString())
    frame.operations.add(id=number, method=1, request=command.SerializeToString())

with grpc.insecure_channel(address) as channel:
    for response in grain_pb2_grpc.GrainServiceStub(channel).Stream(iter([frame])):
        for reply in response.replies:
            balance = bank_pb2.Balance.FromString(grain_pb2.GrainReply.FromString(reply.reply).reply)
            print(accounts[reply.id - 1], reply.error.reason or balance.cents)
