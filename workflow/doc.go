// Package workflow runs sequential Go functions that survive crashes and deployments, and queues of
// jobs with limits. Both are kinds of grains, so read package grains first. It shows how to generate code,
// and has the types Account and Payment.
//
// # Write a workflow
//
//	// TopUp is a workflow. Its fields are signals, which come from outside.
//	//
//	//quern:workflow
//	type TopUp struct {
//		Confirm workflow.Signal[struct{}]
//	}
//
//	// Run is the workflow's function. It returns the new balance.
//	func (u TopUp) Run(w *workflow.Run, p Payment) (int64, error) {
//		if _, err := u.Confirm.Wait(w, time.Hour); err != nil {
//			return 0, err // such as workflow.TimedOut
//		}
//		if err := TopUpStep(w).Charge(p); err != nil {
//			return 0, err
//		}
//		return AccountFrom(w, p.To).Deposit(p.Cents)
//	}
//
//	// Charge is a step, because it takes an Attempt.
//	//
//	//quern:retries timeout=10s
//	func (TopUp) Charge(cards Cards, a *workflow.Attempt, p Payment) error {
//		return cards.Charge(a, a.ID(), p.To, p.Cents)
//	}
//
// "go generate" writes the handles TopUpStep, AccountFrom and TopUpAt. It also writes NewTopUpKind(cards),
// which takes the dependencies of the steps. Serve and test that kind like any other. Each key has one run:
//
//	run := TopUpAt(node, "order-17")
//	if _, err := run.Start(ctx, Payment{To: "alice", Cents: 100}); err != nil {
//		log.Fatal(err)
//	}
//	if _, err := run.Confirm(ctx); err != nil {
//		log.Fatal(err)
//	}
//	cents, err := run.Wait(ctx)
//
// Steps do the I/O. A step is retried until it returns a reply or a failure.Refusal, or has no attempts left.
// It can run more than once, so pass [Attempt.ID] to the other system as an idempotency key.
// A call of a grain happens exactly once.
//
// # The names that an application needs
//
//   - In the function: [Run], [Run.Sleep], [Run.Now], [Run.Undo], [Run.Scope], [Signal.Wait], [Forever], [TimedOut].
//   - In a step or a job: [Attempt], [Retries].
//   - Parallel work: [Go], [Future], [All], [First].
//   - From outside: [Status], and the fields of [Workflow] and [Queue], which are the handles' methods.
//   - Options of NewTopUpKind: [Keep], [Timeout].
//   - Changes of the code while runs are unfinished: [Run.Since], [Run.Removed].
//   - Queues: [Job], [Limits], [Done].
//
// You can skip each name whose comment ends with "Audience: generated code" or "Audience: operators".
//
// # Rules for the function
//
// A run of a workflow is a grain, and the workflow's function is a handler. Whenever something happens to
// the run, the function is evaluated from the top, in an ordinary turn. Operations that have ended return
// their recorded results at once. Waiting for any other operation suspends the function. So the function
// must not block or start goroutines, and must depend only on its request and on its operations' results.
//
// The operations are steps, calls, transactions, timers, signals, jobs, child runs and branches. Each is
// identified by its name, never by its position. A name can be used once in each [Run.Scope].
// So give each pass of a loop its own scope.
//
// Requests, replies and signals are plain Go types or protobuf messages, and follow the rules for states.
//
// # Write a queue
//
//	// Bonuses is a queue.
//	//
//	//quern:queue
//	type Bonuses struct{}
//
//	// Grant is one attempt of a job.
//	func (Bonuses) Grant(a *workflow.Attempt, p Payment) (int64, error) {
//		return AccountAt(a, p.To).Deposit(a, p.Cents)
//	}
//
// The kind takes limits, which hold across all nodes:
//
//	bonuses := NewBonusesKind(workflow.Limits{Total: workflow.Limit{Running: 5}})
//
// Each key is a separate queue. A handler adds a job with SendToBonuses, and other code with a call:
//
//	job := workflow.Job[Payment]{Request: Payment{To: "bob", Cents: 5}}
//	_, err := BonusesAt(node, "main").Add(ctx, job)
package workflow

// The design of this package:
//
// Suppose that the function calls a step:
//
//	evaluate  execution.go        The function runs from the top. The step has no record, so the function is suspended.
//	record    turn.go, launch.go  The turn stores the step with its request, and starts a task, in one commit.
//	attempt   attempt.go          Once that is durable, the step's code runs outside the shard. After an error or a
//	                              crash it runs again, with the same ID.
//	finish    turn.go             The task's result arrives as a message. One turn records it and evaluates the
//	                              function again, and the call of the step now returns.
//
// An evaluation has no effects (execution.go, branch.go). It is valid if it reaches every record of the run,
// with the same type of operation and the same request. Only then does the turn store the evaluation's
// decisions, and start tasks, reminders and messages for the new operations (turn.go, launch.go). Work that
// does not fit into the turn is simply left out, because a later evaluation asks for it again.
//
// A long run keeps its suspended branches on goroutines while it is active (cache.go), so that an event does
// not cost a replay. Resuming them makes the same decisions as a replay, in the same order. The state refers to them by a
// ticket that is not stored, and that can be used once. So a state that was undone, copied, loaded or edited never finds
// an execution that is ahead of it. Test worlds replay the function for every event.
//
// Attempts run beside the turns. Undoing waits for those that have outlived their operations (orphans.go), and
// their calls wait for children that have yet to begin (children.go).
//
// Runs and queues give each other work in one envelope (envelope.go), and notice through job checks if the other
// side has lost it (reconcile.go).
//
// A queue is a grain too (queue_state.go). Each group has a line of due jobs, and the groups that may start
// a job are in a rotation, so the next job is found without a search. All that waits for a time is in one
// table of timers, which a single reminder works off in batches (queue_turn.go). Each attempt checks the queue's rates
// again as it begins (queue_rates.go).
