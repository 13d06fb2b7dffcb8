package invoke

import (
	"google.golang.org/protobuf/proto"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Method describes a method of a kind.
type Method struct {
	// Kind is the kind's name, such as counter.
	Kind string
	// Name is the method's name, such as Add.
	Name string
	// Procedure is the method's full name on the wire, such as /quern.v1.CounterService/Add.
	Procedure string
	// Write reports whether the method can change anything.
	Write bool
	// Waits reports whether an operation can block on other operations, as acquiring a lock does.
	// A session numbers blocking operations in a separate sequence.
	Waits bool
	// Many reports whether the method operates on many keys independently. Operations of such a
	// method have no Key.
	Many bool
}

// The names of the built-in kinds. Package handles exports them to programs.
const (
	KindCounter     = "counter"
	KindMap         = "map"
	KindLock        = "lock"
	KindTransaction = "transaction"
)

// These names take the place of a kind in all other operations.
const (
	// KindGrain is the Method.Kind of calls to all user-defined kinds. The request names the actual kind.
	KindGrain = "grain"
	// KindKey is the Method.Kind of the methods that read the grains of all shards. The request names the
	// actual kind.
	KindKey = "key"
	// KindMany is what [Operation.Kind] returns for a method that operates on many keys.
	KindMany = "many"
	// KindTransfer is the Method.Kind of [ImportKeys].
	KindTransfer = "transfer"
)

// The methods of a counter.
var (
	CounterAdd           = counterMethod("Add", true)
	CounterAddMany       = &Method{Kind: KindCounter, Name: "AddMany", Procedure: "/quern.v1.CounterService/AddMany", Write: true, Many: true}
	CounterGet           = counterMethod("Get", false)
	CounterSet           = counterMethod("Set", true)
	CounterGetAndSet     = counterMethod("GetAndSet", true)
	CounterCompareAndSet = counterMethod("CompareAndSet", true)
	CounterReset         = counterMethod("Reset", true)
	CounterExpire        = counterMethod("Expire", true)
)

func counterMethod(name string, write bool) *Method {
	return &Method{
		Kind:      KindCounter,
		Name:      name,
		Procedure: "/quern.v1.CounterService/" + name,
		Write:     write,
	}
}

// The methods of a map entry.
var (
	MapPut            = mapMethod("Put", true)
	MapGet            = mapMethod("Get", false)
	MapDelete         = mapMethod("Delete", true)
	MapCompareAndSwap = mapMethod("CompareAndSwap", true)
)

func mapMethod(name string, write bool) *Method {
	return &Method{Kind: KindMap, Name: name, Procedure: "/quern.v1.MapService/" + name, Write: write}
}

// The methods of a lock.
var (
	LockAcquire      = &Method{Kind: KindLock, Name: "Acquire", Procedure: "/quern.v1.LockService/Acquire", Write: true, Waits: true}
	LockRenew        = lockMethod("Renew", true)
	LockRelease      = lockMethod("Release", true)
	LockForceRelease = lockMethod("ForceRelease", true)
	LockGet          = lockMethod("Get", false)
)

func lockMethod(name string, write bool) *Method {
	return &Method{Kind: KindLock, Name: name, Procedure: "/quern.v1.LockService/" + name, Write: write}
}

// TransactionCommit is the method that commits a transaction.
var TransactionCommit = &Method{
	Kind: KindTransaction, Name: "Commit", Procedure: "/quern.v1.TransactionService/Commit", Write: true,
}

// The methods that watch a key.
var (
	CounterWatch = &WatchMethod{
		Method:  counterMethod("Watch", false),
		Request: func(key string) proto.Message { return &quernv1.CounterServiceWatchRequest{Key: key} },
		Message: func() WatchMessage { return new(quernv1.CounterServiceWatchResponse) },
	}
	MapWatch = &WatchMethod{
		Method:  mapMethod("Watch", false),
		Request: func(key string) proto.Message { return &quernv1.MapServiceWatchRequest{Key: key} },
		Message: func() WatchMessage { return new(quernv1.MapServiceWatchResponse) },
	}
	LockWatch = &WatchMethod{
		Method:  lockMethod("Watch", false),
		Request: func(key string) proto.Message { return &quernv1.LockServiceWatchRequest{Key: key} },
		Message: func() WatchMessage { return new(quernv1.LockServiceWatchResponse) },
	}
)

// LockHolding is a streaming method that holds a lock for as long as the stream stays open.
var LockHolding = &WatchMethod{
	Method:  lockMethod("Hold", true),
	Request: func(key string) proto.Message { return &quernv1.LockServiceHoldRequest{Key: key} },
	Message: func() WatchMessage { return new(quernv1.LockServiceHoldResponse) },
}

// The methods that carry calls to user-defined kinds.
var (
	GrainWrite = &Method{Kind: KindGrain, Name: "Write", Procedure: quernv1.GrainService_Write_FullMethodName, Write: true}
	// GrainWriteSlow is like GrainWrite, for methods with slow handlers.
	GrainWriteSlow = &Method{Kind: KindGrain, Name: "WriteSlow", Procedure: quernv1.GrainService_WriteSlow_FullMethodName, Write: true, Waits: true}
	GrainRead      = &Method{Kind: KindGrain, Name: "Read", Procedure: quernv1.GrainService_Read_FullMethodName}
	// GrainPoll is a read that waits for a new reply; see [WatchRead] and [FollowFeed].
	GrainPoll = &Method{Kind: KindGrain, Name: "Poll", Procedure: quernv1.GrainService_Poll_FullMethodName, Waits: true}
)

// GrainState is a built-in method that reads a grain's state. Every user-defined kind has this
// method.
const GrainState = "$state"

// GrainDelete is a built-in method that deletes a grain whose state cannot be read. Every
// user-defined kind has this method. It fails with CONDITION_FAILED for a grain whose state can be
// read.
const GrainDelete = "$delete"

// These built-in methods manage a grain's pending messages. Every user-defined kind has these
// methods. GrainMessages lists the messages; GrainRetry and GrainDrop take a message's id. The
// requests and replies of all three methods are JSON. If a grain has too many reminders to list, the
// last element of the list has the number of the missing ones in its member "omitted".
const (
	GrainMessages = "$messages"
	GrainRetry    = "$retry"
	GrainDrop     = "$drop"
)

// GrainFollow is a built-in method that reads a page of a public feed. Every user-defined kind has
// this method. [FollowFeed] calls it. A task also reads its own grain's collections with it.
const GrainFollow = "$follow"

// The methods that carry queries. Their operations have no Key, and any node can answer them.
// Programs use them through grains.Index, grains.All and grains.Changes.
var (
	KeyFind      = &Method{Kind: KindKey, Name: "Find", Procedure: quernv1.KeyService_Find_FullMethodName}
	KeyFindWhere = &Method{Kind: KindKey, Name: "FindWhere", Procedure: quernv1.KeyService_FindWhere_FullMethodName}
	KeyTotal     = &Method{Kind: KindKey, Name: "Total", Procedure: quernv1.KeyService_Total_FullMethodName}
	KeyChanges   = &Method{Kind: KindKey, Name: "Changes", Procedure: quernv1.KeyService_Changes_FullMethodName}
)

// ImportKeys is the method that writes keys that were exported from another store. The command
// "quern import" uses this method.
var ImportKeys = &Method{Kind: KindTransfer, Name: "Import", Procedure: quernv1.TransferService_Import_FullMethodName, Write: true}
