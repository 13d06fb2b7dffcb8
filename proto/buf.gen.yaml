version: v2
clean: true
plugins:
  - local: protoc-gen-go
    out: ../messages
    opt: paths=source_relative
  - local: protoc-gen-go-grpc
    out: ../messages
    opt: paths=source_relative,require_unimplemented_servers=true
  - local: protoc-gen-connect-go
    out: ../messages
    opt: paths=source_relative,simple=true
  # Codecs for the messages that make up most of a load; internal/values/codec uses them.
  - local: protoc-gen-go-vtproto
    out: ../messages
    opt: paths=source_relative,features=marshal+unmarshal+unmarshal_unsafe+size
    types:
      - quern.v1.CounterServiceAddRequest
      - quern.v1.CounterServiceAddResponse
      - quern.v1.CounterServiceGetRequest
      - quern.v1.CounterServiceGetResponse
      - quern.v1.CounterServiceSetRequest
      - quern.v1.CounterServiceSetResponse
      - quern.v1.MapServicePutRequest
      - quern.v1.MapServicePutResponse
      - quern.v1.MapServiceGetRequest
      - quern.v1.MapServiceGetResponse
      - quern.v1.Guard
      - quern.v1.LockServiceGetResponse
      - quern.v1.GrainCommand
      - quern.v1.GrainReply
      - quern.v1.GrainServicePollRequest
      - quern.v1.GrainServicePollResponse
      - quern.v1.KeyServiceListResponse
      - quern.v1.KeyServiceFindRequest
      - quern.v1.IndexCondition
      - quern.v1.KeyServiceFindResponse
      - quern.v1.CursorFingerprints
      - quern.v1.FoundGrain
      - quern.v1.LaterValues
      - quern.v1.KeyServiceTotalRequest
      - quern.v1.KeyServiceTotalResponse
      - quern.v1.IndexTotal
      - quern.v1.KeyServiceChangesResponse
      - quern.v1.ChangedGrain
      - quern.v1.KeyRecord
      - quern.v1.KeptAnswer
      - quern.v1.TransferServiceImportRequest
      - quern.v1.TransactionServiceCommitRequest
      - quern.v1.TransactionServiceCommitResponse
      - quern.v1.HoldRequest
      - quern.v1.HoldResponse
      - quern.store.v1.Effects
      - quern.store.v1.Decisions
      - quern.store.v1.OnceRecord
      - quern.store.v1.GuardMark
      - quern.store.v1.MessageRecord
      - quern.store.v1.TaskRecord
      - quern.store.v1.RepeatRecord
      - quern.store.v1.Refusal
      - quern.store.v1.Subscription
      - quern.store.v1.SubscriptionGap
      - quern.store.v1.FeedMessage
      - quern.store.v1.FeedEnvelope
      # Of a benchmark of users' kinds.
      - quern.v1.StreamOrigin
