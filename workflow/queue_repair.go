package workflow

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// This file has the methods for operators.

func (q *queueTurn) errNoJob(condition, id string) error {
	return NotFound.Refuse("%s/%s has no %s job %.256q", q.name, q.t.Key(), condition, id)
}

func (q *queueTurn) retry(id string) error {
	j, ok := jobIn(q.t, q.dead, id)
	if !ok {
		return q.errNoJob("dead", id)
	}
	logRepair(q.t, "queue-retry", slog.String("job", id))
	q.dead.Delete(q.t, id)
	if j.Returned {
		done, _ := q.bodies.Get(q.t, id)
		q.bodies.Delete(q.t, id)
		q.post(done)
		return nil
	}
	if j.Refused != "" {
		body, _ := q.bodies.Get(q.t, id)
		body.Repeats = append(slices.Clip(body.Repeats), j.Refused)
		q.bodies.Put(q.t, id, body)
	}
	if q.hasExpired(j) {
		j.Deadline = 0
	}
	q.setTimer(&j.Expiry, j.Deadline, queueTimer{Of: timerExpiry, Name: id})
	j.Failures, j.Skips = 0, 0
	j.Fault, j.Refused = nil, ""
	j.Withdrawn = false
	if !q.limits.Ordered {
		j.Seq = q.nextSeq()
	}
	q.enqueue(j, q.now)
	if q.workflow != "" {
		q.announce(id)
	}
	return nil
}

func (q *queueTurn) drop(id string) error {
	j, table := q.find(q.t, id)
	switch table {
	case &q.waiting:
		q.remove(j)
	case &q.dead:
		q.dead.Delete(q.t, id)
	default:
		return q.errNoJob("dead or waiting", id)
	}
	q.forget(j, nil, faultOf(Canceled.Refuse("the job was dropped")))
	logRepair(q.t, "queue-drop", slog.String("job", id))
	return nil
}

// interrupt does not wait for the task or the run, which may no longer exist.
func (q *queueTurn) interrupt(id string) error {
	j, ok := jobIn(q.t, q.running, id)
	if !ok {
		return q.errNoJob("running", id)
	}
	q.t.Cancel(j.Key)
	if j.Pinging { // its run is queued
		j.Run = q.workflow
	}
	if j.Run != "" {
		q.cancelRun(j.Run, j)
	}
	q.finish(j, nil, &Fault{Reason: failure.Canceled.String(), Message: "the attempt was interrupted"}, 0)
	logRepair(q.t, "queue-interrupt", slog.String("job", id))
	return nil
}

func (q *queueTurn) pause(paused bool) error {
	q.s.Paused = paused
	logRepair(q.t, "queue-pause", slog.Bool("paused", paused))
	return nil
}

func (q *queueTurn) setLimit(o Override) error {
	if o.Limit != nil {
		if err := q.checkLimit(*o.Limit); err != nil {
			return Invalid.Refuse("%v", err)
		}
		o.Limit = new(*o.Limit) // the request belongs to the caller
	}
	logRepair(q.t, "queue-limit")
	switch {
	case o.Group == nil:
		q.s.Limit = o.Limit
		return nil
	case len(*o.Group) > jobNameBytes:
		return Invalid.Refuse("the group is too long: %d bytes, limit %d", len(*o.Group), jobNameBytes)
	case o.Limit == nil:
		q.overrides.Delete(q.t, *o.Group)
	default:
		q.overrides.Put(q.t, *o.Group, *o.Limit)
	}
	q.review(*o.Group, q.group(*o.Group))
	return nil
}

func (k *queueKind) describe(s *queueState, t *grains.View, _ none) (QueueInfo, error) {
	info := QueueInfo{Stats: s.Stats, Exists: *s != queueState{}, Paused: s.Paused, Performer: "workers", Limits: k.limits}
	if k.function != nil {
		info.Performer = "function"
	} else if k.workflow != "" {
		info.Performer = "workflow"
	}
	if s.Oldest != 0 {
		info.Oldest = time.Unix(s.Oldest, 0).UTC()
	}
	if s.Limit != nil {
		info.Overrides = []Override{{Limit: new(*s.Limit)}}
	}
	for group, limit := range k.overrides.All(t) {
		if len(info.Overrides) == pageItems {
			break
		}
		info.Overrides = append(info.Overrides, Override{Group: &group, Limit: &limit})
	}
	return info, nil
}

func (k *queueKind) pending(_ *queueState, t *grains.View, from string) ([]PendingJob, error) {
	page := []PendingJob{}
	for _, table := range []jobTable{k.running, k.waiting} {
		full := len(page) + pageItems
		for id, j := range table.From(t, from) {
			one := PendingJob{ID: id, Group: j.Group, Running: j.Token != "", Attempts: j.Attempt, Fault: j.Fault}
			if at := max(j.Timer.At, j.Due); !one.Running && at > t.Now().UnixMilli() {
				one.At = time.UnixMilli(at).UTC()
			}
			page = append(page, one)
			if len(page) == full {
				break
			}
		}
	}
	slices.SortFunc(page, func(a, b PendingJob) int { return strings.Compare(a.ID, b.ID) })
	return page[:min(len(page), pageItems)], nil
}

// blockedJobs returns the argument of grains.Kind.ListsBlocked. It names the first job of each queue that needs a later program.
func blockedJobs(index grains.Index[queueState, int64], pending grains.ReadMethod[string, []PendingJob]) func(context.Context, handles.Invoker) (map[string]string, error) {
	return func(ctx context.Context, to handles.Invoker) (map[string]string, error) {
		problems := make(map[string]string)
		for queue, err := range index.Where("", "=", listedFailing).Scan(ctx, to, grains.Range[int64]{}) {
			if err != nil {
				return nil, err
			}
			for from := ""; ; {
				page, err := pending.Call(ctx, to, queue.Key, from)
				if err != nil {
					return nil, err
				}
				at := slices.IndexFunc(page, func(j PendingJob) bool { return !j.Running && awaitsProgram(j.Fault) })
				if at >= 0 {
					problems[queue.Key] = "job " + page[at].ID + ": " + page[at].Fault.Message
				}
				if at >= 0 || len(page) < pageItems {
					break
				}
				from = page[len(page)-1].ID
			}
		}
		return problems, nil
	}
}

func deadJobs[Q any](k *queueKind, requests grains.Codec[Q], t *grains.View, after string) ([]DeadJob[Q], error) {
	return readPage(t, k.dead, after, pageItems, func(id string, j jobState) (DeadJob[Q], bool) {
		one := DeadJob[Q]{ID: id, Group: j.Group, Fault: j.Fault}
		body, _ := k.bodies.Get(t, id)
		if j.Returned {
			one.Done = body.Request
		} else if request, err := requests.Unmarshal(body.Request); err != nil {
			one.Unreadable = clip(err.Error())
		} else {
			one.Request = request
		}
		return one, true
	})
}
