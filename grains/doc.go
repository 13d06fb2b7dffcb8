// Package grains lets you define your own grains. A grain is a durable virtual actor: a state that
// is stored under a key, and handlers that read or change that state one call at a time. A kind is
// a type of grain.
//
//	//go:generate go run github.com/quern-io/quern/cmd/quern-generate
//
//	//quern:kind
//	type Account struct{ Balance int64 }
//
//	func (a *Account) Deposit(_ *grains.Turn, cents int64) int64 {
//		a.Balance += cents
//		return a.Balance
//	}
//
// From these methods, "go generate" writes the kind's declarations and handles; see
// docs/reference/generate.md. Pass NewAccountKind() to serve.Main or to quern.Config.Kinds, and call
// the kind through a node or a client:
//
//	balance, err := AccountAt(node, "alice").Deposit(ctx, 100)
//
// When a call succeeds, the change has been applied exactly once and is on disk. Use package
// grainstest to run kinds in tests.
//
// # Handlers
//
// One run of a handler is called a turn. A handler computes its result from the state and the
// request, and returns. The handler must not do I/O, sleep or call another grain, because all
// grains in the same shard have to wait until the handler returns. The node abandons a handler
// that runs for more than 5 s. Handlers need not be deterministic, because Quern stores states and
// does not replay calls. The request and the reply belong to the caller, so a handler must copy
// any slice or map that it keeps in the state.
//
// A handler that needs to block takes a [*SlowTurn], which is also a context for I/O. Such a slow
// handler works on a copy of the state. Other writes to the same grain wait until the slow handler
// returns, but reads and other grains do not wait.
//
//	func (a *Account) TopUp(cards Cards, t *grains.SlowTurn, cents int64) (int64, error) {
//		if err := cards.Charge(t, t.ID(), cents); err != nil {
//			return 0, err
//		}
//		a.Balance += cents
//		return a.Balance, nil
//	}
//
// A slow handler can keep a connection or a similar resource between calls; see [Local].
//
// A call can also wait for a change of its grain, without occupying it; see [Turn.Wait].
//
// To reject a call, a handler returns a [failure.Refusal]. The state is left unchanged, and a
// retry with the same idempotency key gets the same refusal. Any other error, or a panic, also
// rolls back the call, but a retry runs the handler again.
//
// # Messages
//
// A handler can send a message to another grain, or to its own grain, with [WriteMethod.Send]:
//
//	func (a *Account) Pay(t *grains.Turn, p Payment) (int64, error) {
//		a.Balance -= p.Cents
//		SendToAccount(t, p.To).Deposit(p.Cents)
//		return a.Balance, nil
//	}
//
// The message is committed together with the turn's state change, and is applied exactly once,
// however long delivery takes. If the recipient refuses the message, the sender's [OnRefusal]
// handler runs. Use [After], [At] and [Named] to schedule a message for later, for example as a
// reminder, and [Every] or [Cron] to make a reminder periodic.
//
// # Tasks
//
// A [Task] does I/O in the background, while its grain keeps taking calls. A task runs once the
// turn that started it is durable. Failed attempts are retried. When the task ends, the grain
// receives the [Result] in another turn; see [OnTask]. With [Resumable], a later task can continue
// the work of one that has ended.
//
// # States
//
// A state is either a Go struct, which is stored as JSON, or a protobuf message.
// Requests and replies can have either form, whichever the state has. A state can be up to
// [MaxStateBytes] in size, and is stored until [Turn.Delete]. If you define a kind as a service
// in a proto file, protoc-gen-quern generates the methods, an interface for the handlers and a
// typed handle.
//
// A write handler modifies the state in memory. The engine takes a snapshot first and restores the
// snapshot if the handler fails. If the handler succeeds, the engine checks that the changed parts
// can be encoded and decoded again. The engine encodes the whole state once per commit. Fields
// tagged json:"-" are not stored. A rollback restores such a field if the field holds only
// numbers, strings and times. A rollback sets any other such field to its zero value.
//
// # Collections
//
// A state is stored whole. Data that keeps growing belongs in a [Table], which is an ordered map,
// or in a [Feed], which is an append-only log. The entries of tables and feeds are stored
// separately from the state, and are committed together with the turn. Declare tables and feeds
// with [NewTable] and [NewFeed], and pass them to [Kind.Keeps]. A handler that uses a collection
// may run more than once; only the last run counts.
//
// # Live updates
//
// A client can receive changes as they become durable. [ReadMethod.Watch] yields the reply of a read
// whenever that reply changes, and [Feed.Follow] yields each entry of a public feed. With
// [Feed.Subscribe], other grains receive each entry of a feed as a message.
//
// # Adding a field
//
// You can add a field to the state at any time. The field has its zero value in states that were
// stored earlier. Nodes that still run the older program preserve the fields that they do not
// know. If you change the type or the meaning of a field, use [Upgrade] to convert the stored
// states. A node refuses to start if its types would misread or lose stored data; see [Kind.Drops].
//
// # Names that most programs can skip
//
// Generated code calls [New], [Write], [Read], [NewTask], [NewIndex], [OnWrite], [OnRead], [OnTask],
// [OnIndex], [OnRefusal], [Upgrade] and [DescribeType]. Use them to declare a kind by hand.
//
// Libraries that declare kinds, such as package workflow, use [Marshal], [Unmarshal], [Stores], [Hash],
// [EncodedCall], [OnAnyRefusal], [Requester], [OnBehalfOf], [Resumable], [Kind.Invalid], [Kind.Audit],
// [View.Reserve], [View.Lifetime], [Turn.Testing] and [TaskTurn.KeepFor].
//
// The other subpackages of grains implement the built-in kinds, and support generated code.
package grains
