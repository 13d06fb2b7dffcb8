package txn_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// This file puts a value in each place that can store one, and checks that all features that read or erase
// stored values know that place. A new place needs a row in the table places.

const memo = "12 Hidden Lane"

// The program stores values of the first type. The type check is given the second.
type (
	lineInCents struct {
		Cents int
		Memo  string
	}
	lineInAmount struct {
		Amount int
		Memo   string
	}
)

// A place is where the grain bob stores a value. Its messages to another shard go to cat.
type place struct {
	name string
	// tables has the first byte of the key of each record that contains the value.
	tables string
	// counted is the count of versions, and label is how the type check names the place.
	counted, label string
	// undelivered is set if cat's shard accepts no messages.
	undelivered bool
	// later is set if only later turns bring the value to its place, so that it is never inside a hold.
	later bool
}

var places = []place{
	{name: "state", tables: "s", counted: "state=1", label: "state"},
	{name: "table", tables: "e", counted: "lines=1 state=1", label: "lines"},
	{name: "feed", tables: "e", counted: "log=1 state=1", label: "log"},
	{name: "inbox", tables: "m", counted: "Fail.request=1", label: "Fail.request"},
	{name: "inbox of another grain", tables: "m", counted: "Fail.request=1", label: "Fail.request"},
	{name: "outbox", tables: "x", counted: "Fail.request=1", label: "Fail.request", undelivered: true},
	{name: "refused message", tables: "m", counted: "Refuse.request=1", label: "Refuse.request", later: true},
	{name: "reminder", tables: "m", counted: "Fail.request=1", label: "Fail.request"},
	{name: "periodic reminder", tables: "m", counted: "Fail.request=1", label: "Fail.request"},
	{name: "task", tables: "m", counted: "Bill.task=1", label: "Bill.task"},
	{name: "result of a task", tables: "m", counted: "Fetch.result=1 Fetch.task=1", label: "Fetch.result", later: true},
	{name: "inbox of a subscriber", tables: "em", counted: "log=1 log.sent=1 state=1", label: "Fail.request", later: true},
	{name: "outbox of a publisher", tables: "ex", counted: "log=1 log.sent=1 state=1", label: "Fail.request", later: true, undelivered: true},
	{name: "stored result", tables: "o", counted: "reply=1", label: "Recall.reply"},
}

var (
	enterLine  = grains.Write[string, none]("Ledger", "Enter")
	recallLine = grains.Write[none, lineInCents]("Ledger", "Recall")
)

// ledgers returns a kind whose method Enter stores a value in the place with the given name.
func ledgers[L any](line L) *grains.Kind {
	table := grains.NewTable[string, L]("Ledger", "lines")
	feed := grains.NewFeed[L]("Ledger", "log")
	fail := grains.Write[L, none]("Ledger", "Fail")
	refuse := grains.Write[L, none]("Ledger", "Refuse")
	recall := grains.Write[none, L]("Ledger", "Recall")
	bill := grains.NewTask[L, none]("Ledger", "Bill")
	fetch := grains.NewTask[none, L]("Ledger", "Fetch")
	enter := func(state *L, t *grains.Turn, place string) (none, error) {
		switch place {
		case "state":
			*state = line
		case "table":
			table.Put(t, "rent", line)
		case "feed":
			feed.Append(t, line)
		case "inbox":
			fail.Send(t, t.Key(), line)
		case "inbox of another grain", "outbox":
			fail.Send(t, cat, line)
		case "refused message":
			refuse.Send(t, cat, line)
		case "reminder":
			fail.Send(t, t.Key(), line, grains.After(time.Hour))
		case "periodic reminder":
			fail.Send(t, t.Key(), line, grains.Named("hourly"), grains.Every(time.Hour))
		case "task":
			bill.Start(t, line, grains.After(time.Hour))
		case "result of a task":
			fetch.Start(t, none{})
		case "inbox of a subscriber", "outbox of a publisher":
			grains.SubscribeValues(t, feed, fail, cat)
			feed.Append(t, line)
		}
		return none{}, nil
	}
	broken := errors.New("broken, so that the message stays")
	return grains.New("Ledger",
		grains.OnWrite(enterLine, enter),
		grains.OnWrite(fail, func(*L, *grains.Turn, L) (none, error) { return none{}, broken }),
		grains.OnWrite(refuse, func(*L, *grains.Turn, L) (none, error) { return none{}, failure.Refusal("NO") }),
		grains.OnWrite(recall, func(*L, *grains.Turn, none) (L, error) { return line, nil }),
		grains.OnTask(bill,
			func(*grains.TaskTurn, L) (none, error) { return none{}, nil },
			func(*L, *grains.Turn, grains.Result[L, none]) error { return nil }),
		grains.OnTask(fetch,
			func(*grains.TaskTurn, none) (L, error) { return line, nil },
			func(*L, *grains.Turn, grains.Result[none, L]) error { return broken }),
	).Keeps(table, feed)
}

// fill stores a value in the place. If held is set, bob is then left with the hold of an acknowledged
// transaction, as after a crash. That hold contains the value if it can.
func (p place) fill(r *rig, held bool) {
	r.t.Helper()
	write(r, enterLine, bob, "nowhere")
	bubble.Pass(time.Second)
	r.refuseCommits(p, -1)
	tables := p.tables
	if !held || p.later {
		var err error
		if p.name == "stored result" {
			_, err = recallLine.IdempotencyKey("once").Call(r.t.Context(), r, bob, none{})
		} else {
			_, err = enterLine.Call(r.t.Context(), r, bob, p.name)
		}
		if err != nil {
			r.t.Fatal(err)
		}
		bubble.Pass(time.Second / 2)
		r.deleteDelivered(p)
	}
	if held {
		txn := handles.NewTxn(r, ann)
		switch {
		case p.later:
			enterLine.In(txn, bob, "nowhere")
		case p.name == "stored result":
			recallLine.In(txn.IdempotencyKey("once"), bob, none{})
		default:
			enterLine.In(txn, bob, p.name)
			tables = "s" // the hold is a part of the state's record
		}
		r.refuseCommits(p, 1)
		r.commit(txn)
		bubble.Pass(time.Second / 2)
	}
	if got := r.tablesWithMemo(); got != tables {
		r.t.Fatalf("the value is in the tables %q, want %q", got, tables)
	}
}

// deleteDelivered gives the shards of bob and cat a commit, with which they delete the messages that they have
// delivered from their outboxes.
func (r *rig) deleteDelivered(p place) {
	r.t.Helper()
	if p.undelivered {
		return
	}
	for _, key := range []string{bob, cat} {
		if _, err := handles.NewCounter(r, key).Add(r.t.Context(), 1); err != nil {
			r.t.Fatal(err)
		}
	}
}

// refuseCommits makes the store refuse the commits of cat's shard if the place needs that. It also refuses
// those of bob's shard after the given number, unless that is negative.
func (r *rig) refuseCommits(p place, accepted int) {
	r.Store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
		if (b.Shard == 1 && accepted == 0) || (b.Shard == 2 && p.undelivered) {
			return storage.Refused, false
		}
		if b.Shard == 1 {
			accepted--
		}
		return storage.Done, true
	})
}

func (r *rig) tablesWithMemo() string {
	r.t.Helper()
	var tables []byte
	for shard := range uint32(shards) {
		err := r.Store.Inner().Scan(r.t.Context(), shard, nil, nil, func(key, value []byte) bool {
			if bytes.Contains(key, []byte(memo)) || bytes.Contains(value, []byte(memo)) {
				tables = append(tables, key[0])
			}
			return true
		})
		if err != nil {
			r.t.Fatal(err)
		}
	}
	slices.Sort(tables)
	return string(tables)
}

func TestEveryPlaceOfAValueIsKnown(t *testing.T) {
	t.Parallel()
	checks := map[string]func(place, *rig){
		"type check": place.checkTypes,
		"count":      place.checkCount,
		"export":     place.checkExport,
		"purge":      place.checkPurge,
	}
	for _, p := range places {
		for _, held := range []bool{false, true} {
			for feature, check := range checks {
				t.Run(fmt.Sprintf("%s/held=%t/%s", p.name, held, feature), func(t *testing.T) {
					t.Parallel()
					withHolds(t, func(_ *testing.T, r *rig) {
						p.fill(r, held)
						check(p, r)
					}, ledgers(lineInCents{500, memo}))
				})
			}
		}
	}
}

// checkTypes checks that a program cannot start if it would read the value as zero.
func (p place) checkTypes(r *rig) {
	r.Stop()
	r.Store.OnCommit(nil)
	err := r.TryDeploy(ledgers(lineInAmount{}))
	if !strings.Contains(fmt.Sprint(err), p.label+".Cents is gone") {
		r.t.Errorf("the start did not refuse %s, and returned %v", p.label, err)
	}
}

func (p place) checkCount(r *rig) {
	page, err := r.CountVersions(r.t.Context(), &quernv1.MaintenanceServiceCountVersionsRequest{Kind: "Ledger"})
	if err != nil {
		r.t.Fatal(err)
	}
	var counted []string
	for _, c := range page.GetCounts() {
		counted = append(counted, fmt.Sprint(c.GetPlace(), "=", c.GetRecords()))
	}
	if got := strings.Join(counted, " "); got != p.counted {
		r.t.Errorf("counted %s, want %s", got, p.counted)
	}
}

// checkExport checks that an export has each copy of the value. It begins before a hold has had time to end.
func (p place) checkExport(r *rig) {
	r.refuseCommits(p, -1)
	copies := 0
	for in := (&quernv1.TransferServiceExportRequest{Parts: true}); ; {
		page, err := r.ExportKeys(r.t.Context(), in)
		if err != nil {
			r.t.Fatal(err)
		}
		encoded, err := proto.Marshal(page)
		if err != nil {
			r.t.Fatal(err)
		}
		copies += bytes.Count(encoded, []byte(memo))
		if page.GetNext() == "" {
			break
		}
		in.After = page.GetNext()
	}
	if copies != len(p.tables) {
		r.t.Errorf("the export has %d copies of the value, want %d", copies, len(p.tables))
	}
}

// checkPurge checks that no record has the value after a purge of bob, a purge of the grain that has got his
// messages, and a compaction. The first purge begins before a hold has had time to end.
func (place) checkPurge(r *rig) {
	r.Store.OnCommit(nil)
	for _, key := range []string{bob, cat} {
		if _, err := r.Purge(r.t.Context(), &quernv1.MaintenanceServicePurgeRequest{Kind: "Ledger", Key: key}); err != nil {
			r.t.Fatal(err)
		}
		bubble.Pass(time.Minute)
	}
	if _, err := r.CompactStore(r.t.Context(), new(quernv1.MaintenanceServiceCompactRequest)); err != nil {
		r.t.Fatal(err)
	}
	if tables := r.tablesWithMemo(); tables != "" {
		r.t.Errorf("the value is still in the tables %q", tables)
	}
}
