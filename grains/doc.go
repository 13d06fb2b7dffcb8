// Package grains is for writing grains: a state under each key, and functions that
// read or change it, one at a time.
//
//	type Account struct{ Balance int64 }
//
//	var Deposit = grains.Write[int64, int64]("Account", "Deposit") // takes cents, returns the balance
//
//	func (a *Account) Deposit(_ *grains.Turn, cents int64) (int64, error) {
//		a.Balance += cents
//		return a.Balance, nil
//	}
//
//	var accounts = grains.New("Account", grains.OnWrite(Deposit, (*Account).Deposit))
//
// A node serves the kind when quern.Config.Kinds has it, a program of its own by
// serve.Main(accounts). Anybody calls it, on a node or a client:
//
//	balance, err := Deposit.Call(ctx, node, "alice", 100)
//
// The change is on disk when Call returns, and counts once. Package grainstest runs
// kinds in tests.
//
// # Handlers
//
// A handler computes from state and request, and returns. It does no I/O, does not
// sleep and calls no grain, since all grains of its shard wait for it; after 5 s the
// node gives it up. Random numbers are fine: states are stored, calls are not
// replayed. The request and the reply belong to the caller, so a handler copies a
// slice or map that it keeps in the state.
//
// One that has to wait takes a [*SlowTurn]: it is a context for I/O. The handler works
// on a copy of the state; writes of its grain wait for it, reads and other grains do not.
//
//	grains.OnWrite(TopUp, func(a *Account, t *grains.SlowTurn, cents int64) (int64, error) {
//		if err := cards.Charge(t, t.ID(), cents); err != nil {
//			return 0, err
//		}
//		a.Balance += cents
//		return a.Balance, nil
//	})
//
// A handler that returns a [failure.Refusal] gives an answer: the state stays as it
// was, and a repeat under the same idempotency key gets the same refusal. Any other
// error, and a panic, undo the call as well, and a repeat runs the handler again.
//
// # Messages
//
// A grain tells others, or itself later, by [WriteMethod.Send]:
//
//	func (a *Account) Pay(t *grains.Turn, p Payment) (int64, error) {
//		a.Balance -= p.Cents
//		Deposit.Send(t, p.To, p.Cents)
//		return a.Balance, nil
//	}
//
// The message is stored with the change of its turn, and applied once, however late. Where
// the receiver refuses it, [OnRefusal] gives the sender a turn. [After], [At] and [Named]
// make reminders.
//
// # States
//
// A state is a Go struct, stored as JSON, or a protobuf message; requests and replies
// are then of the same sort. It has at most [MaxStateBytes], and takes no room while
// it is empty. protoc-gen-quern generates the methods, the interface of the handlers
// and a typed handle from a service in a proto file.
//
// A write works on the state in memory. The engine takes a snapshot first, restores it
// after an error, and otherwise checks that the changed parts can be read back. It
// encodes the state once per commit. Fields tagged json:"-" are not stored. An undo
// restores them if they hold only numbers, strings and times, and zeroes them otherwise.
//
// # Adding a field
//
// Add a field to the state at any time: it is empty in states that were stored before.
// Nodes that run the older program keep the fields that they do not know. If the type
// or the meaning of a field changes, [Upgrade] converts the stored states.
//
// The packages below this one hold the built-in kinds.
package grains
