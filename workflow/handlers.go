package workflow

import (
	"encoding/json"
	"errors"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// start handles Workflow.Start.
func start[Q any](r *turn, in Q) (Phase, error) {
	hash, err := grains.Hash(in)
	if err != nil {
		return "", err
	}
	if r.Phase != "" && r.Parent == nil && r.Hash == hash {
		return r.Phase, nil
	}
	request, err := grains.Marshal(in)
	if err != nil {
		return "", err
	}
	err = r.create(request, hash, nil)
	return r.Phase, err
}

// begin starts the run for a parent or a queue. If a queue retries its job, so does the run if it can.
func (r *turn) begin(j rawJob) (none, error) { //nolint:unparam // every handler has a reply
	parent := senderOf(r.t, doneMethod, j.ID, j.Tag)
	if !r.isParent(j.ID) {
		return none{}, r.create(j.Request, 0, parent)
	}
	r.Parent = parent
	if r.mayRetry() && r.reopen() {
		r.resume()
	} else if r.Phase.Final() {
		parent.send(r.t, r.Result, r.Fault, grains.OnBehalfOf(r.Requester))
	}
	return none{}, nil
}

// isParent reports whether the caller has started the run with the given ID.
func (r *turn) isParent(id string) bool {
	return r.Parent != nil && r.Parent.ID == id && r.Parent.Key == r.t.Caller().Key
}

func (r *turn) create(request json.RawMessage, hash uint64, parent *address) error {
	switch {
	case r.Phase != "":
		return Exists.Refuse("%s/%s already has a run with another request or parent", r.name, r.t.Key())
	case len(request) > maxValueBytes:
		return TooLarge.Refuse("%s", errLimit("the request", len(request)).Message)
	}
	*r.state = state{ID: r.t.ID(), Hash: hash, Requester: r.t.Requester(), Parent: parent}
	r.enter(Running)
	r.records.Put(r.t, requestPath, record{Type: markRequest, Began: r.Since, Result: request})
	r.advance(nil)
	return nil
}

// withdraw cancels the run for its parent.
func (r *turn) withdraw(id string) (none, error) { //nolint:unparam // every handler has a reply
	if !r.isParent(id) {
		return none{}, nil
	}
	_, err := r.cancel("canceled by " + string(r.Parent.Kind) + "/" + r.Parent.Key)
	return none{}, err
}

// done receives the result of a job or a child, or the end of a timer.
func (r *turn) done(d rawDone) (none, error) { //nolint:unparam // every handler has a reply
	op, ok := r.awaited(d.Tag, d.ID)
	from := r.t.Caller().Key
	if ok && ((op.isDelegated() && from == op.Key) || (op.isTimer() && from == r.t.Key())) {
		r.finish(d.Tag, op, d.Reply, d.Fault)
	}
	return none{}, nil
}

func (r *turn) wake(none) (none, error) { //nolint:unparam // every handler has a reply
	switch expiry := timeOf(r.Since).Add(r.keep); {
	case r.Phase == "":
	case !r.Phase.Final():
		r.advance(r.takeCached())
	case r.t.Now().Before(expiry):
		r.wakeAfter(expiry.Sub(r.t.Now()))
	default:
		r.t.Delete()
	}
	return none{}, nil
}

// refused handles a message of the run that has come back.
func (r *turn) refused(m grains.Refused[grains.EncodedCall]) error {
	overloaded := errors.Is(m.Why, failure.Overloaded)
	if m.In.Method != beginMethod {
		if !overloaded {
			return m.Why // nothing refuses these messages, so an operator should see it
		}
		resend(r.t, m.In)
		if r.Phase.Final() {
			r.wakeAfter(max(r.keep, time.Minute)) // the deletion would cancel the message
		}
		return nil
	}
	j, err := grains.Unmarshal[rawJob](m.In.Request)
	if err != nil {
		return err
	}
	op, ok := r.awaited(j.Tag, j.ID)
	switch {
	case !ok:
	case !overloaded:
		r.finish(j.Tag, op, nil, faultOf(m.Why))
	case op.Canceled:
		r.finish(j.Tag, op, nil, &Fault{Refusal: string(Canceled)})
	default: // the next evaluation sends the job again, so that no cancellation can overtake it
		op.Unsent = true
		r.put(j.Tag, op)
		r.takeCached().discard()
		r.wakeAfter(resendDelay)
	}
	return nil
}

func statusOf[A any](s *state, _ *grains.View, _ none) (Status[A], error) {
	result, err := grains.Unmarshal[A](s.Result)
	return Status[A]{
		Phase: s.Phase, Since: timeOf(s.Since), Progress: s.Progress, Problem: s.Problem, Result: result, Fault: s.Fault,
	}, err
}

func (e *engine) history(_ *state, t *grains.View, after string) ([]Record, error) {
	const pageRecords = 100
	rows, err := e.rows(t, after, pageRecords, (*record).isOperation)
	page := make([]Record, len(rows))
	for i, one := range rows {
		r := one.Record
		page[i] = Record{
			Name: one.Path, Type: r.Type, Seq: r.Start, Result: r.Result, Fault: r.Fault,
			Began: timeOf(r.Began), Due: timeOf(r.Due), Ended: timeOf(r.Ended),
		}
		if r.Key != "" {
			page[i].Target = string(r.Kind) + "/" + r.Key
		}
	}
	return page, err
}

// rows returns as many of the wanted records after a path as fit into a reply, but at most limit.
func (e *engine) rows(t *grains.View, after string, limit int, wanted func(*record) bool) (rows []row, _ error) {
	const pageBytes = 512 << 10
	size := 0
	for path, r := range e.records.From(t, after+"\x00") {
		if !wanted(&r) {
			continue
		}
		encoded, err := grains.Marshal(row{path, r})
		if err != nil {
			return nil, err
		}
		rows = append(rows, row{path, r})
		size += len(encoded)
		if len(rows) == limit || size > pageBytes {
			break
		}
	}
	return rows, nil
}
